//! Evaluation of checked expressions. It works row by row because an error fails only its own row,
//! whereas Arrow's checked kernels fail the whole array. No operator short-circuits.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::RangeInclusive;

use chrono::DateTime;

use crate::plexus::ast::{BinaryOp, Function, Scalar};
use crate::plexus::units;

/// The source of a field's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Slot {
    Input(usize),
    /// A column of the row under construction.
    Target(usize),
    /// A column of the route's finished row.
    Message(usize),
    ErrorCode,
    ErrorMessage,
    ErrorOperation,
}

/// One row, as an expression reads it.
pub(crate) trait Row {
    fn value(&self, slot: Slot) -> Value<'_>;
}

/// An intermediate value. The type checker ensures that only values of one type are compared.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    Integer(i128),
    F32(f32),
    F64(f64),
    Text(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
    Datetime(i64),
    Duration(i128),
    /// Lists have no operators, so their elements are not needed.
    List,
}

/// Why an expression failed for a row. It holds no value, since that may be sensitive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EvalError {
    Overflow,
    DivisionByZero,
    Conversion(Scalar),
    NoDomainTime,
}

impl std::fmt::Display for EvalError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Overflow => f.write_str("the result of an operation does not fit its type"),
            Self::DivisionByZero => f.write_str("a number was divided by zero"),
            Self::Conversion(to) => write!(f, "a value cannot be converted to {}", to.keyword()),
            Self::NoDomainTime => f.write_str("now() has no value: the domain has no time"),
        }
    }
}

type Evaluated<'a> = Result<Value<'a>, EvalError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operator {
    And,
    Or,
    Not,
    Negate,
    Binary(BinaryOp),
    In { negated: bool },
    Between { negated: bool },
    Cast(Scalar),
    Call(Function),
}

impl Operator {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::And => "AND",
            Self::Or => "OR",
            Self::Not => "NOT",
            Self::Negate => "-",
            Self::Binary(op) => op.text(),
            Self::In { .. } => "IN",
            Self::Between { .. } => "BETWEEN",
            Self::Cast(_) => "AS",
            Self::Call(function) => function.name(),
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Node {
    Constant(Value<'static>),
    /// A string constant, which rows borrow instead of cloning.
    Text(String),
    Slot(Slot),
    /// An operator, its result type and its operands.
    Apply(Operator, Scalar, Vec<Node>),
}

impl Node {
    pub(crate) fn evaluate<'a>(&'a self, row: &'a dyn Row, now: Option<i64>) -> Evaluated<'a> {
        let (operator, ty, operands) = match self {
            Node::Constant(value) => return Ok(value.clone()),
            Node::Text(text) => return Ok(Value::Text(text.into())),
            Node::Slot(slot) => return Ok(row.value(*slot)),
            Node::Apply(operator, ty, operands) => (*operator, *ty, operands),
        };
        let mut values = operands.iter().map(|operand| operand.evaluate(row, now));
        let mut next = || values.next().unwrap_or(Ok(Value::Null));
        let first = next()?;
        match operator {
            Operator::And | Operator::Or => {
                let dominant = operator == Operator::Or;
                values.try_fold(first, |left, right| {
                    Ok(combine_logical(dominant, left, right?))
                })
            }
            Operator::Binary(op) if op.is_comparison() => Ok(compare(op, &first, &next()?)),
            Operator::Binary(op) => arithmetic(op, ty, &first, &next()?),
            Operator::In { negated } => {
                let mut result = Value::Bool(false);
                for item in values {
                    result =
                        combine_logical(true, result, compare(BinaryOp::Equal, &first, &item?));
                }
                Ok(invert_if(negated, result))
            }
            Operator::Between { negated } => {
                let lower_check = compare(BinaryOp::GreaterEqual, &first, &next()?);
                let upper_check = compare(BinaryOp::LessEqual, &first, &next()?);
                Ok(invert_if(
                    negated,
                    combine_logical(false, lower_check, upper_check),
                ))
            }
            Operator::Not => Ok(invert_if(true, first)),
            Operator::Negate => match first {
                Value::F32(value) => Ok(Value::F32(-value)),
                Value::F64(value) => Ok(Value::F64(-value)),
                value => arithmetic(BinaryOp::Subtract, ty, &Value::Integer(0), &value),
            },
            Operator::Cast(to) => cast(first, to).ok_or(EvalError::Conversion(to)),
            Operator::Call(Function::Now) => {
                now.map(Value::Datetime).ok_or(EvalError::NoDomainTime)
            }
            Operator::Call(Function::Coalesce) => values.try_fold(first, |result, other| {
                other.map(|other| if result == Value::Null { other } else { result })
            }),
            Operator::Call(function) => call(function, first),
        }
    }
}

/// Computes three-valued AND (`dominant` is false) or OR (`dominant` is true).
fn combine_logical<'a>(dominant: bool, left: Value<'a>, right: Value<'a>) -> Value<'a> {
    if left == Value::Bool(dominant) || right == Value::Bool(!dominant) {
        left
    } else {
        right
    }
}

fn invert_if(invert: bool, value: Value<'_>) -> Value<'_> {
    match value {
        Value::Bool(value) => Value::Bool(value != invert),
        null => null,
    }
}

fn compare(op: BinaryOp, left: &Value<'_>, right: &Value<'_>) -> Value<'static> {
    let holds = |test: fn(Ordering) -> bool| left.partial_cmp(right).is_some_and(test);
    Value::Bool(match op {
        BinaryOp::Distinct => left != right,
        BinaryOp::NotDistinct => left == right,
        _ if *left == Value::Null || *right == Value::Null => return Value::Null,
        BinaryOp::Equal => left == right,
        BinaryOp::NotEqual => left != right,
        BinaryOp::Less => holds(Ordering::is_lt),
        BinaryOp::LessEqual => holds(Ordering::is_le),
        BinaryOp::Greater => holds(Ordering::is_gt),
        _ => holds(Ordering::is_ge),
    })
}

fn arithmetic(op: BinaryOp, ty: Scalar, left: &Value<'_>, right: &Value<'_>) -> Evaluated<'static> {
    let result = if let (Some(left), Some(right)) = (as_integer(left), as_integer(right)) {
        let exact = match op {
            BinaryOp::Add => left.checked_add(right),
            BinaryOp::Subtract => left.checked_sub(right),
            BinaryOp::Multiply => left.checked_mul(right),
            _ if right == 0 => return Err(EvalError::DivisionByZero),
            _ => left.checked_div(right),
        };
        exact.and_then(|exact| from_integer(exact, ty))
    } else if let (Some(left), Some(right)) = (as_float(left), as_float(right)) {
        // An F64 has enough bits that rounding twice gives the correctly rounded F32 result.
        let wide = match op {
            BinaryOp::Add => left + right,
            BinaryOp::Subtract => left - right,
            BinaryOp::Multiply => left * right,
            _ if right == 0.0 => return Err(EvalError::DivisionByZero),
            _ => left / right,
        };
        from_float(wide, ty).filter(|value| as_float(value).is_some_and(f64::is_finite))
    } else {
        Some(Value::Null)
    };
    result.ok_or(EvalError::Overflow)
}

fn call(function: Function, argument: Value<'_>) -> Evaluated<'_> {
    Ok(match (function, argument) {
        (Function::IsNull, value) => Value::Bool(value == Value::Null),
        (Function::Lower, Value::Text(text)) => Value::Text(text.to_lowercase().into()),
        (Function::Upper, Value::Text(text)) => Value::Text(text.to_uppercase().into()),
        (Function::Trim, Value::Text(text)) => Value::Text(text.trim().to_owned().into()),
        (Function::HexDecode, Value::Text(text)) => {
            let bytes =
                hex::decode(text.as_bytes()).or(Err(EvalError::Conversion(Scalar::Bytes)))?;
            Value::Bytes(bytes.into())
        }
        (_, null) => null,
    })
}

/// Computes `value AS to`, or None if the value does not fit.
fn cast(value: Value<'_>, to: Scalar) -> Option<Value<'_>> {
    let text = match value {
        Value::Null => return Some(Value::Null),
        Value::Text(text) => return from_text(text, to),
        _ if to != Scalar::String => {
            return match as_float(&value) {
                Some(float) => from_float(float, to),
                None => from_integer(as_integer(&value)?, to),
            };
        }
        Value::Bool(value) => value.to_string(),
        Value::Integer(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        Value::Datetime(nanos) => DateTime::from_timestamp_nanos(nanos).to_rfc3339(),
        Value::Duration(nanos) => units::duration_text(nanos.try_into().ok()?),
        Value::Bytes(_) | Value::List => return None,
    };
    Some(Value::Text(text.into()))
}

fn as_integer(value: &Value<'_>) -> Option<i128> {
    match *value {
        Value::Bool(value) => Some(value.into()),
        Value::Integer(value) | Value::Duration(value) => Some(value),
        Value::Datetime(nanos) => Some(nanos.into()),
        _ => None,
    }
}

fn as_float(value: &Value<'_>) -> Option<f64> {
    match *value {
        Value::F32(value) => Some(value.into()),
        Value::F64(value) => Some(value),
        _ => None,
    }
}

#[allow(clippy::cast_precision_loss)]
fn from_integer(value: i128, to: Scalar) -> Option<Value<'static>> {
    match to {
        Scalar::Bool => Some(Value::Bool(value != 0)),
        Scalar::F32 => Some(Value::F32(value as f32)),
        Scalar::F64 => Some(Value::F64(value as f64)),
        Scalar::Datetime => value.try_into().ok().map(Value::Datetime),
        Scalar::Duration => i64::try_from(value)
            .is_ok()
            .then_some(Value::Duration(value)),
        _ => integer_range(to)?
            .contains(&value)
            .then_some(Value::Integer(value)),
    }
}

#[allow(clippy::cast_possible_truncation)]
fn from_float(value: f64, to: Scalar) -> Option<Value<'static>> {
    match to {
        Scalar::Bool => Some(Value::Bool(value != 0.0)),
        Scalar::F32 => Some(Value::F32(value as f32)),
        Scalar::F64 => Some(Value::F64(value)),
        _ if value.is_nan() => None,
        // This truncates toward zero, and saturates far outside every 64-bit range.
        _ => from_integer(value as i128, to),
    }
}

fn from_text(text: Cow<'_, str>, to: Scalar) -> Option<Value<'_>> {
    match to {
        Scalar::String => Some(Value::Text(text)),
        Scalar::F32 => text.parse().ok().map(Value::F32),
        Scalar::F64 => text.parse().ok().map(Value::F64),
        Scalar::Datetime => units::parse_timestamp(&text).map(Value::Datetime),
        Scalar::Duration => from_integer(units::parse_duration_text(&text)?, to),
        // The spellings of Arrow's cast kernel.
        Scalar::Bool => match text.to_ascii_lowercase().trim() {
            "t" | "tr" | "tru" | "true" | "y" | "ye" | "yes" | "on" | "1" => {
                Some(Value::Bool(true))
            }
            "f" | "fa" | "fal" | "fals" | "false" | "n" | "no" | "of" | "off" | "0" => {
                Some(Value::Bool(false))
            }
            _ => None,
        },
        _ => from_integer(text.parse().ok()?, to),
    }
}

/// Returns the range of an integer type, or None for any other type.
pub(crate) fn integer_range(scalar: Scalar) -> Option<RangeInclusive<i128>> {
    Some(match scalar {
        Scalar::U8 => 0..=u8::MAX.into(),
        Scalar::U16 => 0..=u16::MAX.into(),
        Scalar::U32 => 0..=u32::MAX.into(),
        Scalar::U64 => 0..=u64::MAX.into(),
        Scalar::I8 => i8::MIN.into()..=i8::MAX.into(),
        Scalar::I16 => i16::MIN.into()..=i16::MAX.into(),
        Scalar::I32 => i32::MIN.into()..=i32::MAX.into(),
        Scalar::I64 => i64::MIN.into()..=i64::MAX.into(),
        _ => return None,
    })
}
