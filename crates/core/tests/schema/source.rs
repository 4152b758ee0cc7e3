//! Derives the schema of stored types from their declarations.
//!
//! Tracing `Deserialize` would miss the fields of internally tagged enums, and which fields may be omitted. The
//! schema has stored names only, so renaming a Rust type or field does not change it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use syn::parse::ParseStream;
use syn::{Attribute, Expr, Fields, GenericArgument, Ident, Item, LitStr, PathArguments, Token, Type};
use temps_core::model::Setting;

const PRIMITIVES: [&str; 12] =
    ["bool", "u8", "u16", "u32", "u64", "u128", "usize", "i16", "i32", "i64", "String", "IpAddr"];

/// Type declarations by name, each with its file.
#[derive(Default)]
pub(crate) struct Declarations(BTreeMap<String, Vec<(PathBuf, Item)>>);

impl Declarations {
    /// Reads a source file, or all files below a directory.
    pub(crate) fn read(&mut self, path: &Path) {
        match fs::read_dir(path) {
            Ok(entries) => entries.for_each(|entry| self.read(&entry.unwrap().path())),
            Err(_) if path.extension().is_some_and(|extension| extension == "rs") => {
                self.parse(path, &fs::read_to_string(path).unwrap())
            }
            Err(_) => {}
        }
    }

    pub(crate) fn parse(&mut self, file: &Path, source: &str) {
        for item in syn::parse_file(source).unwrap().items {
            let (name, item) = match &item {
                Item::Struct(declaration) if derives_serialize(&declaration.attrs) => {
                    (declaration.ident.to_string(), item)
                }
                Item::Enum(declaration) if derives_serialize(&declaration.attrs) => {
                    (declaration.ident.to_string(), item)
                }
                Item::Type(alias) => (alias.ident.to_string(), item),
                Item::Macro(call) if call.mac.path.is_ident("id") => (
                    call.mac.parse_body_with(parse_id_name).unwrap(),
                    syn::parse_str("type Id = u64;").unwrap(),
                ),
                _ => continue,
            };
            self.0.entry(name).or_default().push((file.to_owned(), item));
        }
    }

    /// Returns a line for each field and variant that a value of the type can contain, in stored order. A line
    /// has a path, such as `entry.command/deploy.spec`, and a description.
    pub(crate) fn schema(&self, path: &str, type_name: &str) -> Vec<String> {
        let mut walk = Walk { declarations: self, file: Path::new(""), lines: Vec::new() };
        walk.declared_type(path, type_name);
        walk.lines
    }
}

struct Walk<'a> {
    declarations: &'a Declarations,
    /// The file of the current declaration. Its types hide those of the same name in other files.
    file: &'a Path,
    lines: Vec<String>,
}

impl Walk<'_> {
    /// Adds a line for a field or variant, and then the lines of its contents. `describe` returns their type.
    fn member(&mut self, path: &str, note: &str, describe: impl FnOnce(&mut Self) -> String) {
        let position = self.lines.len();
        let description = describe(self);
        self.lines.insert(position, format!("{path} {description}{note}"));
    }

    fn any_type(&mut self, path: &str, ty: &Type) -> String {
        let segment = match ty {
            Type::Path(ty) => ty.path.segments.last().unwrap(),
            Type::Tuple(tuple) => return format!("({})", self.types(path, tuple.elems.iter().collect())),
            Type::Slice(slice) => return format!("list<{}>", self.any_type(path, &slice.elem)),
            Type::Array(array) => {
                let length = match &array.len {
                    Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(length), .. }) => length.to_string(),
                    _ => panic!("{path}: write the length of a stored array as a number"),
                };
                return format!("[{}; {length}]", self.any_type(path, &array.elem));
            }
            _ => panic!("{path}: the schema does not know this kind of type"),
        };
        let name = segment.ident.to_string();
        let PathArguments::AngleBracketed(arguments) = &segment.arguments else {
            return self.declared_type(path, &name);
        };
        let arguments = arguments.args.iter().filter_map(|argument| match argument {
            GenericArgument::Type(ty) => Some(ty),
            _ => None,
        });
        let contents = self.types(path, arguments.collect());
        match name.as_str() {
            "Box" | "Arc" => contents,
            "Vec" | "VecDeque" => format!("list<{contents}>"),
            "BTreeSet" => format!("set<{contents}>"),
            "BTreeMap" | "SmallMap" | "SharedMap" => format!("map<{contents}>"),
            "Option" | "Result" | "Records" => format!("{}<{contents}>", name.to_lowercase()),
            _ => panic!("{path}: the schema does not know how {name} is stored"),
        }
    }

    fn types(&mut self, path: &str, types: Vec<&Type>) -> String {
        if let [only] = types[..] {
            return self.any_type(path, only);
        }
        let descriptions = types.iter().enumerate().map(|(n, ty)| self.any_type(&format!("{path}[{n}]"), ty));
        descriptions.collect::<Vec<_>>().join(", ")
    }

    fn declared_type(&mut self, path: &str, name: &str) -> String {
        match name {
            "str" => return "String".to_owned(),
            // A macro declares this enum.
            "Setting" => {
                self.lines.extend(
                    Setting::ALL.iter().map(|setting| format!("{path}/{} unit, variant", setting.key())),
                );
                return "enum".to_owned();
            }
            _ if PRIMITIVES.contains(&name) => return name.to_owned(),
            _ => {}
        }
        let (file, item) = match self.declarations.0.get(name).map(Vec::as_slice) {
            None => panic!("{path}: the schema does not know how {name} is stored"),
            Some([only]) => only,
            Some(several) => {
                let local = several.iter().find(|(file, _)| file == self.file);
                local.unwrap_or_else(|| panic!("{path}: several stored types are named {name}"))
            }
        };
        let outer_file = std::mem::replace(&mut self.file, file);
        let description = match item {
            Item::Type(alias) => self.any_type(path, &alias.ty),
            Item::Struct(item) => {
                self.fields(path, &item.fields, &serde_options(&item.attrs, &["default", "transparent"]))
            }
            Item::Enum(item) => self.variants(path, item),
            _ => unreachable!("no other items are kept"),
        };
        self.file = outer_file;
        description
    }

    fn fields(&mut self, path: &str, fields: &Fields, container: &Options) -> String {
        if matches!(fields, Fields::Unit) {
            return "unit".to_owned();
        }
        if matches!(fields, Fields::Unnamed(_)) || container.contains_key("transparent") {
            return self.types(path, fields.iter().map(|field| &field.ty).collect());
        }
        for field in fields {
            let options = serde_options(&field.attrs, &["rename", "default", "skip", "skip_serializing_if"]);
            if options.contains_key("skip") {
                continue;
            }
            let name =
                options.get("rename").cloned().unwrap_or_else(|| field.ident.as_ref().unwrap().to_string());
            let has_default = options.contains_key("default") || container.contains_key("default");
            let note = match (has_default, options.contains_key("skip_serializing_if")) {
                (true, true) => ", optional",
                (true, false) => ", with default",
                (false, true) => ", omitted without default",
                (false, false) => "",
            };
            let path = format!("{path}.{name}");
            self.member(&path, note, |walk| walk.any_type(&path, &field.ty));
        }
        "struct".to_owned()
    }

    fn variants(&mut self, path: &str, item: &syn::ItemEnum) -> String {
        let container = serde_options(&item.attrs, &["rename_all", "tag", "untagged"]);
        for variant in &item.variants {
            let options = serde_options(&variant.attrs, &["rename"]);
            let name = match (options.get("rename"), container.get("rename_all").map(String::as_str)) {
                (Some(name), _) => name.clone(),
                (None, None) => variant.ident.to_string(),
                (None, Some("snake_case")) => snake_case(&variant.ident.to_string()),
                (None, Some(rule)) => panic!("{path}: the schema does not know the naming rule {rule}"),
            };
            let path = format!("{path}/{name}");
            self.member(&path, ", variant", |walk| walk.fields(&path, &variant.fields, &options));
        }
        match container.get("tag") {
            Some(tag) => format!("enum tagged by {tag}"),
            None if container.contains_key("untagged") => "untagged enum".to_owned(),
            None => "enum".to_owned(),
        }
    }
}

/// The options of `#[serde(...)]` attributes. One without a value has an empty string.
type Options = BTreeMap<String, String>;

/// Fails on an option that is not `known`, because it might change the encoding unnoticed.
fn serde_options(attributes: &[Attribute], known: &[&str]) -> Options {
    let mut options = Options::new();
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("serde")) {
        let result = attribute.parse_nested_meta(|option| {
            let name = option.path.require_ident()?.to_string();
            assert!(
                known.contains(&name.as_str()),
                "the schema does not know the effect of #[serde({name})]"
            );
            let value = if option.input.peek(Token![=]) {
                option.value()?.parse::<LitStr>()?.value()
            } else {
                String::new()
            };
            options.insert(name, value);
            Ok(())
        });
        result.unwrap();
    }
    options
}

fn derives_serialize(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("derive") && list.tokens.to_string().contains("Serialize"))
}

/// Parses the arguments of the macro that declares an ID type.
fn parse_id_name(input: ParseStream) -> syn::Result<String> {
    Attribute::parse_outer(input)?;
    let name: Ident = input.parse()?;
    input.parse::<Token![,]>()?;
    input.parse::<LitStr>()?;
    Ok(name.to_string())
}

fn snake_case(name: &str) -> String {
    let mut result = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !result.is_empty() {
            result.push('_');
        }
        result.push(letter.to_ascii_lowercase());
    }
    result
}
