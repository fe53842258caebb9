//! Generates the `abi` target's function table from the C headers.
//!
//! An unsupported declaration fails the build, so that no function goes unfuzzed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

const HEADERS: [&str; 2] = ["nervix_client.h", "nervix_client_ext.h"];

/// A C type and a name.
struct Named {
    kind: String,
    name: String,
}

struct Function {
    head: Named,
    parameters: Vec<Named>,
}

#[derive(Default)]
struct Header {
    /// Objects behind handles.
    objects: Vec<String>,
    enumerations: BTreeMap<String, Vec<i32>>,
    functions: Vec<Function>,
}

fn without_comments(text: &str) -> String {
    let (mut rest, mut stripped_text) = (text, String::new());
    while let Some((before, after)) = rest.split_once("/*") {
        stripped_text += before;
        rest = after.split_once("*/").map_or("", |(_, after)| after);
    }
    stripped_text += rest;
    let lines = stripped_text
        .lines()
        .filter(|line| !line.starts_with('#') && !line.starts_with("extern \"C\""));
    lines.collect::<Vec<_>>().join(" ")
}

/// Splits `const uint8_t **name`.
fn parse_declaration(text: &str) -> Named {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let index = text.rfind([' ', '*']).map_or(0, |index| index + 1);
    Named {
        kind: text[..index]
            .replace(" *", "*")
            .replace("*const*", "**")
            .trim()
            .to_owned(),
        name: text[index..].to_owned(),
    }
}

impl Header {
    /// One declaration, without its semicolon.
    fn add_declaration(&mut self, text: &str) {
        let text = text.trim_start_matches('}').trim();
        if let Some(body) = text.strip_prefix("typedef enum ") {
            let (name, body) = body.split_once('{').expect("an enumeration has a body");
            let values = body.trim_end_matches(|c| c != '}').trim_end_matches('}');
            let values = values.split(',').map(|entry| {
                let value = entry.split('=').nth(1).expect("an enumerator has a value");
                value.trim().parse().expect("an enumerator is numeric")
            });
            self.enumerations
                .insert(name.trim().to_owned(), values.collect());
        } else if let Some(object) = text.strip_prefix("typedef struct ") {
            let (object, _) = object.split_once(' ').expect("an object has a name");
            self.objects.push(object.to_owned());
        } else if let Some((head, parameters)) = text.split_once('(') {
            let parameters = parameters
                .trim_end_matches(')')
                .split(',')
                .map(parse_declaration);
            self.functions.push(Function {
                head: parse_declaration(head),
                parameters: parameters.filter(|param| param.name != "void").collect(),
            });
        } else {
            assert!(
                text.is_empty() || text.starts_with("struct Arrow"),
                "unsupported declaration {text:?}"
            );
        }
    }

    fn object(&self, base: &str) -> Option<String> {
        let object_name = self.objects.iter().find(|object| *object == base)?;
        Some(format!("Object::{}", camel(object_name)))
    }

    /// Translates a C type to Rust.
    fn rust(&self, kind: &str) -> String {
        let base = kind.trim_start_matches("const ").trim_end_matches('*');
        let scalar = match base {
            "uint8_t" => "u8",
            "uint16_t" => "u16",
            "uint32_t" => "u32",
            "uint64_t" => "u64",
            "int32_t" => "i32",
            "int64_t" => "i64",
            "size_t" => "usize",
            "double" => "f64",
            "bool" => "bool",
            _ if self.enumerations.contains_key(base) => "i32",
            _ if base == "void" || base.starts_with("struct ") || self.object(base).is_some() => {
                "c_void"
            }
            _ => panic!("unsupported type {kind:?}"),
        };
        let pointers = "*mut ".repeat(kind.matches('*').count());
        format!("{pointers}{scalar}")
    }

    /// Classifies a return type.
    fn classify_return(&self, kind: &str) -> String {
        match kind {
            "nx_error*" => "Returns::Error".to_owned(),
            "bool" => "Returns::Bool".to_owned(),
            "void" => "Returns::Nothing".to_owned(),
            _ => match (self.enumerations.get(kind), kind.strip_suffix('*')) {
                (Some(values), _) => format!("Returns::OneOf(&{values:?})"),
                (None, None) => "Returns::Number".to_owned(),
                (None, Some(base)) => {
                    let object = self.object(base).expect("only handles are returned");
                    format!("Returns::Handle({object})")
                }
            },
        }
    }

    /// Classifies the next parameter and returns how many C parameters it spans.
    fn classify_parameter(&self, parameters: &[Named]) -> (String, usize) {
        let Named { kind, name } = &parameters[0];
        let next = parameters.get(1).map(|next| next.name.as_str());
        let has_length = next.is_some_and(|next| {
            next == format!("{name}_len") || next == format!("{name}_capacity")
        });
        let base = kind.strip_suffix("**");
        if let Some(object) = base.and_then(|base| self.object(base)) {
            return (format!("Param::HandleOut({object})"), 1);
        }
        let pointee = kind.strip_suffix('*');
        let base = pointee.map(|base| base.trim_start_matches("const "));
        if let Some(object) = base.and_then(|base| self.object(base)) {
            return (format!("Param::Handle({object})"), 1);
        }
        if let Some(values) = base.and_then(|base| self.enumerations.get(base)) {
            return (format!("Param::OutEnum(&{values:?})"), 1);
        }
        let takes = match kind.as_str() {
            "const uint8_t*" if has_length => return ("Param::Text".to_owned(), 2),
            "const uint8_t**" if has_length => return ("Param::Borrowed".to_owned(), 2),
            "const void*" if has_length => return ("Param::Read(1)".to_owned(), 2),
            "const uint64_t*" if has_length => return ("Param::Read(8)".to_owned(), 2),
            "uint8_t*" | "void*" if has_length => return ("Param::Fill(1)".to_owned(), 2),
            "uint64_t*" if has_length => return ("Param::Fill(8)".to_owned(), 2),
            "uint64_t*" if next == Some("resolved") => return ("Param::Pending".to_owned(), 3),
            "struct ArrowSchema*" => "Param::ArrowSchema",
            "struct ArrowArray*" => "Param::ArrowArray",
            "struct ArrowArrayStream*" => "Param::ArrowStream",
            "bool*" => "Param::Output(1)",
            "uint32_t*" | "int32_t*" => "Param::Output(4)",
            "uint64_t*" | "int64_t*" | "size_t*" | "double*" => "Param::Output(8)",
            _ if !kind.contains('*') => "Param::Number",
            _ => panic!("unsupported parameter {kind} {name}"),
        };
        (takes.to_owned(), 1)
    }

    fn table(&self) -> String {
        let mut code =
            String::from("#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]\n");
        let objects = self.objects.iter().map(|object| camel(object));
        let objects = objects.collect::<Vec<_>>().join(", ");
        writeln!(code, "pub enum Object {{ {objects} }}\n").unwrap();
        code += "extern \"C\" {\n";
        for function in &self.functions {
            let parameters = function.parameters.iter().enumerate();
            let parameters =
                parameters.map(|(index, param)| format!("a{index}: {}", self.rust(&param.kind)));
            let parameters = parameters.collect::<Vec<_>>().join(", ");
            let result = match function.head.kind.as_str() {
                "void" => String::new(),
                kind => format!(" -> {}", self.rust(kind)),
            };
            writeln!(code, "    fn {}({parameters}){result};", function.head.name).unwrap();
        }
        code += "}\n\n/// Every function of the headers.\npub static FUNCTIONS: &[Function] = &[\n";
        for function in &self.functions {
            let Named { kind, name } = &function.head;
            let mut takes = String::new();
            let mut rest = function.parameters.as_slice();
            while let Some(first) = rest.first() {
                let (kind, count) = self.classify_parameter(rest);
                write!(takes, "(\"{}\", {kind}), ", first.name).unwrap();
                rest = &rest[count..];
            }
            let arguments = function.parameters.iter().enumerate();
            let arguments = arguments.map(|(index, param)| match param.kind.as_str() {
                "bool" => format!("a[{index}] & 1 != 0"),
                kind => format!("a[{index}] as {}", self.rust(kind)),
            });
            let arguments = arguments.collect::<Vec<_>>().join(", ");
            let a = if arguments.is_empty() { "_" } else { "a" };
            let result = if kind == "void" { "; 0" } else { " as u64" };
            writeln!(
                code,
                "    Function {{\n        name: \"{name}\",\n        returns: {},\
                \n        takes: &[{takes}],",
                self.classify_return(kind)
            )
            .unwrap();
            writeln!(
                code,
                "        call: |{a}| unsafe {{ {name}({arguments}){result} }},\n    }},"
            )
            .unwrap();
        }
        code + "];\n"
    }
}

/// `nx_batch_builder` as `BatchBuilder`.
fn camel(object: &str) -> String {
    let words = object.split('_').skip(1);
    let words = words.map(|word| word[..1].to_uppercase() + &word[1..]);
    words.collect()
}

/// Splits a header at top-level semicolons.
fn declarations(text: &str) -> Vec<String> {
    let (mut items, mut current, mut depth) = (Vec::new(), String::new(), 0);
    for c in text.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ';' if depth == 0 => {
                items.push(std::mem::take(&mut current));
                continue;
            }
            _ => {}
        }
        current.push(c);
    }
    items
}

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let mut header = Header::default();
    for file in HEADERS {
        let path = format!("../../include/{file}");
        println!("cargo:rerun-if-changed={path}");
        let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        for declaration in declarations(&without_comments(&text)) {
            header.add_declaration(declaration.trim());
        }
    }
    let out = std::env::var("OUT_DIR").expect("cargo sets OUT_DIR");
    std::fs::write(Path::new(&out).join("abi.rs"), header.table()).expect("OUT_DIR can be written");
}
