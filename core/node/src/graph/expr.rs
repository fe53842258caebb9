//! Name resolution and type checking of expressions. Nothing is converted implicitly: an integer
//! literal is an I64, a decimal one an F64, and the operands of an operator have the same type.

use super::eval::{integer_range, EvalError, Node, Operator, Row, Slot, Value};
use super::failure::Failure;
use super::fields::{arrow_type, field_hint};
use crate::plexus::ast::{BinaryOp, Expr, ExprKind, Field, FieldType, Function, Scalar, Source};

const BOOL: FieldType = FieldType::Scalar(Scalar::Bool);

/// The clause that contains an expression. It determines how field names resolve.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Context<'a> {
    /// A subscription: `x`, `input.x` and `message.x` are the same.
    #[default]
    Subscription,
    /// SET of a route: `x` and `message.x` are the value assigned so far, or else the input.
    Set,
    /// SET of the error route of the named endpoint: as `Set`, with `error.` as well.
    ErrorSet(&'a str),
    /// WHERE of a route: every name but `input.x` reads the finished row, which has these fields.
    Where(&'a [Field]),
    /// SET of a branch key: as `Where`, but a bare name reads the key.
    Key(&'a [Field]),
}

/// The fields that an expression may read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Scope<'a> {
    pub context: Context<'a>,
    pub input: &'a [Field],
    /// The row under construction.
    pub target: &'a [Field],
    /// The columns of `target` that have a value so far.
    pub assigned: &'a [usize],
}

impl<'a> Scope<'a> {
    pub(crate) fn new(context: Context<'a>, input: &'a [Field]) -> Self {
        Self {
            context,
            input,
            ..Self::default()
        }
    }

    fn resolve(&self, source: Source, name: &str) -> Result<TypedExpr, String> {
        match (source, self.context) {
            (Source::Error, Context::ErrorSet(endpoint)) => resolve_error(name, endpoint),
            (Source::Error, _) => Err("`error.` exists only in ON MESSAGE ERROR SEND TO".into()),
            (Source::Output, Context::Subscription) => {
                Err("a subscription has no `output.`; use `input.`".into())
            }
            (Source::Input, _) | (_, Context::Subscription) => read(self.input, name, Slot::Input),
            (Source::Bare, Context::Key(_)) => self
                .read_assigned(name)
                .ok_or_else(|| format!("the key has no value for `{name}`; write message.{name}")),
            (_, Context::Where(row) | Context::Key(row)) => read(row, name, Slot::Message),
            (Source::Output, _) => self
                .read_assigned(name)
                .ok_or_else(|| format!("output.{name} has not been set")),
            _ => self
                .read_assigned(name)
                .map_or_else(|| self.fall_back(name), Ok),
        }
    }

    fn read_assigned(&self, name: &str) -> Option<TypedExpr> {
        let checked = read(self.target, name, Slot::Target).ok()?;
        matches!(checked.slot(), Some(Slot::Target(column)) if self.assigned.contains(&column))
            .then_some(checked)
    }

    /// An unassigned name reads the input only if the output declares it in the same way.
    fn fall_back(&self, name: &str) -> Result<TypedExpr, String> {
        let input = read(self.input, name, Slot::Input)?;
        match read(self.target, name, Slot::Target) {
            Ok(output) if output.ty == input.ty && output.nullable == input.nullable => Ok(input),
            _ => Err(format!(
                "the output has no field `{name}` of the input's type; write input.{name}"
            )),
        }
    }
}

fn read(fields: &[Field], name: &str, slot: fn(usize) -> Slot) -> Result<TypedExpr, String> {
    let (column, field) = (0..)
        .zip(fields)
        .find(|(_, field)| field.name.text == name)
        .ok_or_else(|| {
            format!(
                "there is no field `{name}` here{}",
                field_hint(name, fields)
            )
        })?;
    Ok(TypedExpr::column(slot(column), field))
}

fn resolve_error(name: &str, endpoint: &str) -> Result<TypedExpr, String> {
    let node = match name {
        "class" | "code" => Node::Slot(Slot::ErrorCode),
        "message" => Node::Slot(Slot::ErrorMessage),
        "operation" => Node::Slot(Slot::ErrorOperation),
        "node" => Node::Text(endpoint.to_owned()),
        _ => return Err(format!("an error has no field `{name}`")),
    };
    Ok(TypedExpr::leaf(node, Scalar::String))
}

/// A type-checked expression.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TypedExpr {
    node: Node,
    ty: FieldType,
    /// Whether the value derives from a sensitive field.
    pub sensitive: bool,
    pub nullable: bool,
}

impl TypedExpr {
    fn leaf(node: Node, scalar: Scalar) -> Self {
        Self {
            node,
            ty: FieldType::Scalar(scalar),
            sensitive: false,
            nullable: false,
        }
    }

    /// Returns the expression that reads one field.
    pub(crate) fn column(slot: Slot, field: &Field) -> Self {
        Self {
            node: Node::Slot(slot),
            ty: field.field_type.clone(),
            sensitive: field.sensitive,
            nullable: field.optional,
        }
    }

    /// Returns the slot that the expression copies, if it does nothing else.
    pub(crate) fn slot(&self) -> Option<Slot> {
        match self.node {
            Node::Slot(slot) => Some(slot),
            _ => None,
        }
    }

    /// Computes the value for one row; `now` is the domain's time.
    pub(crate) fn evaluate<'a>(
        &'a self,
        row: &'a dyn Row,
        now: Option<i64>,
    ) -> Result<Value<'a>, EvalError> {
        self.node.evaluate(row, now)
    }

    /// Returns whether the row passes this filter. NULL counts as false.
    pub(crate) fn matches(&self, row: &dyn Row, now: Option<i64>) -> Result<bool, EvalError> {
        Ok(self.evaluate(row, now)? == Value::Bool(true))
    }
}

/// Checks a condition.
pub(crate) fn check_filter(expr: &Expr, scope: &Scope<'_>) -> Result<TypedExpr, Failure> {
    expect(check(expr, scope)?, &BOOL, expr)
}

/// Checks the value of an assignment, the only context that allows NULL.
pub(crate) fn check_value(
    expr: &Expr,
    scope: &Scope<'_>,
    ty: &FieldType,
) -> Result<TypedExpr, Failure> {
    if expr.kind == ExprKind::Null {
        return Ok(TypedExpr {
            node: Node::Constant(Value::Null),
            ty: ty.clone(),
            sensitive: false,
            nullable: true,
        });
    }
    expect(check(expr, scope)?, ty, expr)
}

/// Checks a literal of `BRANCH KEY { … }`. Only some types have literals, and none is converted.
pub(crate) fn check_key_literal(expr: &Expr, ty: &FieldType) -> Option<TypedExpr> {
    use Scalar::{Bool, Duration, F64, I64};

    scalar(ty).filter(|ty| matches!(ty, Scalar::String | Bool | I64 | F64 | Duration))?;
    check_value(expr, &Scope::default(), ty).ok()
}

fn expect(checked: TypedExpr, ty: &FieldType, expr: &Expr) -> Result<TypedExpr, Failure> {
    if checked.ty != *ty {
        return Err(Failure::at(
            format!("expected {ty}, found {}", checked.ty),
            expr.span,
        ));
    }
    Ok(checked)
}

fn check(expr: &Expr, scope: &Scope<'_>) -> Result<TypedExpr, Failure> {
    let refuse = |message: String| Failure::at(message, expr.span);
    let constant = |value, scalar| Ok(TypedExpr::leaf(Node::Constant(value), scalar));
    let operator = match &expr.kind {
        ExprKind::Null => {
            return Err(refuse(
                "NULL can only be assigned; test for it with is_null(x)".into(),
            ))
        }
        ExprKind::Bool(value) => return constant(Value::Bool(*value), Scalar::Bool),
        ExprKind::Integer(value) => return constant(Value::Integer((*value).into()), Scalar::I64),
        ExprKind::Float(value) => return constant(Value::F64(*value), Scalar::F64),
        ExprKind::Duration(nanos) => {
            return constant(Value::Duration((*nanos).into()), Scalar::Duration)
        }
        ExprKind::Text(text) => {
            return Ok(TypedExpr::leaf(Node::Text(text.clone()), Scalar::String))
        }
        ExprKind::Field { source, name } => return scope.resolve(*source, name).map_err(refuse),
        ExprKind::Call {
            function,
            arguments,
        } => match (function, arguments.as_slice()) {
            (Function::LeakSensitive, [inner]) => {
                return Ok(TypedExpr {
                    sensitive: false,
                    ..check(inner, scope)?
                })
            }
            _ => Operator::Call(*function),
        },
        ExprKind::In { items, .. } if !items.iter().all(is_constant) => {
            return Err(Failure::unsupported(
                "IN with items that are not constants",
                expr.span,
            ));
        }
        ExprKind::In { negated, .. } => Operator::In { negated: *negated },
        ExprKind::Between { negated, .. } => Operator::Between { negated: *negated },
        ExprKind::Cast { to, .. } => Operator::Cast(*to),
        ExprKind::Binary { op, .. } => Operator::Binary(*op),
        ExprKind::And(_) => Operator::And,
        ExprKind::Or(_) => Operator::Or,
        ExprKind::Not(_) => Operator::Not,
        ExprKind::Negate(_) => Operator::Negate,
    };
    let mut operands = Vec::new();
    for operand in expr.operands() {
        operands.push(match operator {
            Operator::And | Operator::Or | Operator::Not => check_filter(operand, scope)?,
            _ => check(operand, scope)?,
        });
    }
    if let Some(feature) = unsupported_feature(operator, &operands) {
        return Err(Failure::unsupported(&feature, expr.span));
    }
    apply(operator, operands).map_err(refuse)
}

/// Names an operation that a server may accept, but the node does not.
fn unsupported_feature(operator: Operator, operands: &[TypedExpr]) -> Option<String> {
    use Scalar::{Bool, Datetime, Duration};

    let types: Option<Vec<Scalar>> = operands.iter().map(|operand| scalar(&operand.ty)).collect();
    match (operator, types.as_deref()) {
        (Operator::Call(Function::IsNull), _) => None,
        (_, None) => Some("operations on lists".to_owned()),
        (
            Operator::Cast(to @ (Bool | Datetime | Duration)),
            Some([from @ (Bool | Datetime | Duration)]),
        ) if *from != to => Some(format!("{} AS {}", from.keyword(), to.keyword())),
        _ => None,
    }
}

fn is_constant(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Field { .. }
        | ExprKind::Call {
            function: Function::Now,
            ..
        } => false,
        _ => expr.operands().into_iter().all(is_constant),
    }
}

fn apply(operator: Operator, operands: Vec<TypedExpr>) -> Result<TypedExpr, String> {
    // Only is_null() accepts a list.
    let result = if operator == Operator::Call(Function::IsNull) && operands.len() == 1 {
        Scalar::Bool
    } else {
        let types = operands.iter().filter_map(|operand| scalar(&operand.ty));
        result_type(operator, &types.collect::<Vec<_>>())?
    };
    let nullable = match operator {
        Operator::Call(Function::IsNull)
        | Operator::Binary(BinaryOp::Distinct | BinaryOp::NotDistinct) => false,
        Operator::Call(Function::Coalesce) => operands.iter().all(|operand| operand.nullable),
        _ => operands.iter().any(|operand| operand.nullable),
    };
    let sensitive = operands.iter().any(|operand| operand.sensitive);
    let nodes = operands.into_iter().map(|operand| operand.node).collect();
    Ok(TypedExpr {
        node: Node::Apply(operator, result, nodes),
        ty: FieldType::Scalar(result),
        sensitive,
        nullable,
    })
}

fn scalar(ty: &FieldType) -> Option<Scalar> {
    match ty {
        FieldType::Scalar(scalar) => Some(*scalar),
        _ => None,
    }
}

fn is_number(scalar: Scalar) -> bool {
    matches!(scalar, Scalar::F32 | Scalar::F64) || integer_range(scalar).is_some()
}

fn result_type(operator: Operator, types: &[Scalar]) -> Result<Scalar, String> {
    use BinaryOp::{Add, Distinct, Equal, NotDistinct, NotEqual, Subtract};
    use Operator::{Between, Binary, Call, Cast, In, Negate};
    use Scalar::{Bool, Bytes, Datetime, Duration, F32, F64, I16, I32, I64, I8};

    let name = operator.name();
    let common = || {
        let first = *types
            .first()
            .ok_or_else(|| format!("{name} needs an argument"))?;
        match types.iter().find(|other| **other != first) {
            None => Ok(first),
            Some(other) => Err(format!(
                "{name} requires matching operand types, found {} and {}; convert one with AS",
                arrow_type(&FieldType::Scalar(first)),
                arrow_type(&FieldType::Scalar(*other)),
            )),
        }
    };
    let ordered = || common().map(|ty| (!matches!(ty, Bool | Bytes)).then_some(Bool));
    let result = match (operator, types) {
        (Operator::And | Operator::Or | Operator::Not, _) => Some(Bool),
        (Negate, [signed @ (I8 | I16 | I32 | I64 | F32 | F64 | Duration)]) => Some(*signed),
        (Cast(to), [from]) if *from == Bytes || to == Bytes => {
            return Err(format!(
                "{} AS {} is not defined",
                from.keyword(),
                to.keyword()
            ));
        }
        (Cast(to), [_]) => Some(to),
        (In { .. } | Binary(Equal | NotEqual | Distinct | NotDistinct), _) => {
            common().map(|_| Some(Bool))?
        }
        (Between { .. }, _) => ordered()?,
        (Binary(op), _) if op.is_comparison() => ordered()?,
        (Binary(Add | Subtract), [left @ (Datetime | Duration), Duration]) => Some(*left),
        (Binary(Add), [Duration, Datetime]) => Some(Datetime),
        (Binary(Subtract), [Datetime, Datetime]) => Some(Duration),
        (Binary(_), _) => Some(common()?).filter(|ty| is_number(*ty)),
        (Call(Function::Now), []) => Some(Datetime),
        (Call(Function::Coalesce), _) => Some(common()?),
        (Call(Function::Lower | Function::Upper | Function::Trim), [Scalar::String]) => {
            Some(Scalar::String)
        }
        (Call(Function::HexDecode), [Scalar::String]) => Some(Bytes),
        _ => None,
    };
    result.ok_or_else(|| {
        let types: Vec<_> = types.iter().map(|ty| ty.keyword()).collect();
        format!("{name} is not defined for ({})", types.join(", "))
    })
}
