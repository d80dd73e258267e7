//! Parses and validates Avro schemas. Logical types are treated as their underlying types.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::logical::Logical;
use super::{
    Field, Named, PRIMITIVES, Shape, Type, TypeIndex, Types, check_length, defined_name, qualify,
    split, text, texts,
};
use crate::budget::Budget;
use crate::error::RegistryError;

type Object = Map<String, Value>;

/// Adds the types of one document to a table.
struct Parser<'a, 'b> {
    types: &'b mut Types,
    budget: &'b mut Budget,
    /// The defaults are checked when all types are complete.
    defaults: Vec<FieldDefault<'a>>,
}

struct FieldDefault<'a> {
    record: TypeIndex,
    field: &'a str,
    kind: TypeIndex,
    value: &'a Value,
}

impl Types {
    /// Parses schemas. Each may use the types of earlier ones, and the last one is the root.
    pub(crate) fn parse<'a>(
        documents: impl Iterator<Item = &'a str>,
        budget: &mut Budget,
    ) -> Result<Self, RegistryError> {
        let table = PRIMITIVES.map(Type::Primitive).into();
        let mut types = Self {
            table,
            by_name: BTreeMap::new(),
            root: 0,
            logical: BTreeMap::new(),
            unfit_default: None,
        };
        for document in documents {
            let document = budget.parse(document)?;
            let mut parser = Parser { types: &mut types, budget, defaults: Vec::new() };
            parser.types.root = parser.parse(&document, "")?;
            let defaults = parser.defaults;
            types.discard_unfit(defaults, budget)?;
        }
        Ok(types)
    }

    /// Treats each default that does not fit its type as missing. Confluent's registry accepts such
    /// schemas, and many exist.
    fn discard_unfit(
        &mut self,
        mut defaults: Vec<FieldDefault<'_>>,
        budget: &mut Budget,
    ) -> Result<(), RegistryError> {
        loop {
            let (count, mut fitting) = (defaults.len(), Vec::new());
            for default in defaults {
                if self.accepts(default.kind, default.value, budget)? {
                    fitting.push(default);
                } else if let Type::Named(named) = &mut self.table[default.record]
                    && let Shape::Record(fields) = &mut named.shape
                    && let Some(field) = fields.get_mut(default.field)
                {
                    field.has_default = false;
                    self.unfit_default = Some(default.field.to_owned());
                }
            }
            // The default of a record may rely on a default that was just discarded.
            if fitting.len() == count {
                return Ok(());
            }
            defaults = fitting;
        }
    }

    /// Whether a value is a valid default. Unions are not nested, so the depth of the value bounds
    /// the recursion.
    fn accepts(
        &self,
        kind: TypeIndex,
        value: &Value,
        budget: &mut Budget,
    ) -> Result<bool, RegistryError> {
        budget.spend(1)?;
        let mut parts: Vec<(TypeIndex, &Value)> = Vec::new();
        match (&self.table[kind], value) {
            (Type::Primitive(name), _) => return Ok(is_primitive_value(name, value)),
            (Type::Array(item), Value::Array(all)) => {
                parts.extend(all.iter().map(|it| (*item, it)))
            }
            (Type::Map(item), Value::Object(all)) => {
                parts.extend(all.values().map(|it| (*item, it)))
            }
            (Type::Union(branches), _) => {
                for branch in branches {
                    if self.accepts(*branch, value, budget)? {
                        return Ok(true);
                    }
                }
                return Ok(false);
            }
            (Type::Named(named), _) => match (&named.shape, value) {
                (Shape::Record(fields), Value::Object(given)) => {
                    budget.spend(fields.len())?;
                    for (name, field) in fields {
                        match given.get(name) {
                            Some(part) => parts.push((field.kind, part)),
                            None if field.has_default => {}
                            None => return Ok(false),
                        }
                    }
                }
                (Shape::Enum { symbols, .. }, Value::String(it)) => return Ok(symbols.contains(it)),
                (Shape::Fixed(_), Value::String(_)) => {}
                _ => return Ok(false),
            },
            _ => return Ok(false),
        }
        budget.spend(parts.len())?;
        for (kind, part) in parts {
            if !self.accepts(kind, part, budget)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn is_primitive_value(name: &str, value: &Value) -> bool {
    match name {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "int" => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
        "long" => value.is_i64(),
        "float" | "double" => {
            value.is_number() || matches!(value.as_str(), Some("NaN" | "Infinity" | "-Infinity"))
        }
        _ => value.is_string(),
    }
}

impl<'a> Parser<'a, '_> {
    fn parse(&mut self, value: &'a Value, namespace: &str) -> Result<TypeIndex, RegistryError> {
        self.budget.spend(1)?;
        let kind = match value {
            Value::String(name) => return self.find(name, namespace),
            Value::Array(branches) => self.union(branches, namespace)?,
            Value::Object(object) => match text(object, "type")? {
                "record" | "error" | "enum" | "fixed" => return self.define(object, namespace),
                "array" => Type::Array(self.parse(required(object, "items")?, namespace)?),
                "map" => Type::Map(self.parse(required(object, "values")?, namespace)?),
                name => {
                    let index = self.find(name, namespace)?;
                    let Some((logical, primitive)) = Logical::of(object).zip(PRIMITIVES.get(index))
                    else {
                        return Ok(index);
                    };
                    self.types.logical.insert(self.types.table.len(), logical);
                    Type::Primitive(primitive)
                }
            },
            _ => return Err(RegistryError::invalid("a type must be a name, a list or an object")),
        };
        self.types.table.push(kind);
        Ok(self.types.table.len() - 1)
    }

    fn find(&mut self, name: &str, namespace: &str) -> Result<TypeIndex, RegistryError> {
        if let Some(index) = PRIMITIVES.iter().position(|it| *it == name) {
            return Ok(index);
        }
        let (full, known) = (qualify(name, namespace, self.budget)?, &self.types.by_name);
        let found = known.get(&full).or_else(|| known.get(name)).copied();
        found.ok_or_else(|| RegistryError::invalid(format_args!("type {full:?} is not defined")))
    }

    fn union(&mut self, branches: &'a [Value], namespace: &str) -> Result<Type, RegistryError> {
        let (mut indexes, mut seen) = (Vec::new(), BTreeSet::new());
        for branch in branches {
            let index = self.parse(branch, namespace)?;
            let kind = &self.types.table[index];
            if matches!(kind, Type::Union(_)) {
                return Err(RegistryError::invalid("a union must not contain a union"));
            }
            if !seen.insert(kind.to_string()) {
                return Err(RegistryError::invalid(format_args!("a union contains {kind} twice")));
            }
            indexes.push(index);
        }
        Ok(Type::Union(indexes))
    }

    fn define(&mut self, object: &'a Object, enclosing: &str) -> Result<TypeIndex, RegistryError> {
        let name = defined_name(object, enclosing, self.budget)?;
        let (namespace, last) = split(&name);
        check_name(last)?;
        let index = self.types.table.len();
        if PRIMITIVES.contains(&last) || self.types.by_name.insert(name.clone(), index).is_some() {
            return Err(RegistryError::invalid(format_args!("type {name:?} is already defined")));
        }
        let aliases = texts(object, "aliases")?.into_iter();
        let aliases = aliases.map(|it| qualify(it, namespace, self.budget));
        let aliases = aliases.collect::<Result<_, _>>()?;
        // The fields of a record may refer to the record, so it is added before them.
        let shape = Shape::Record(BTreeMap::new());
        self.types.table.push(Type::Named(Box::new(Named { name: name.clone(), aliases, shape })));
        let shape = match text(object, "type")? {
            "enum" => enumeration(object)?,
            "fixed" => {
                self.types.logical.extend(Logical::of(object).map(|it| (index, it)));
                let size = required(object, "size")?.as_u64();
                Shape::Fixed(size.ok_or_else(|| RegistryError::invalid("a size is not valid"))?)
            }
            _ => self.record(object, index, namespace)?,
        };
        if let Type::Named(named) = &mut self.types.table[index] {
            named.shape = shape;
        }
        Ok(index)
    }

    fn record(
        &mut self,
        object: &'a Object,
        record: TypeIndex,
        namespace: &str,
    ) -> Result<Shape, RegistryError> {
        let malformed = || RegistryError::invalid("\"fields\" is not a list of objects");
        let mut fields = BTreeMap::new();
        for field in required(object, "fields")?.as_array().ok_or_else(malformed)? {
            let field = field.as_object().ok_or_else(malformed)?;
            let name = text(field, "name")?;
            check_name(name)?;
            let kind = self.parse(required(field, "type")?, namespace)?;
            let default = field.get("default");
            self.defaults.extend(default.map(|value| FieldDefault {
                record,
                field: name,
                kind,
                value,
            }));
            let aliases = texts(field, "aliases")?.into_iter().map(str::to_owned).collect();
            let field =
                Field { position: fields.len(), aliases, kind, has_default: default.is_some() };
            if fields.insert(name.to_owned(), field).is_some() {
                return Err(RegistryError::invalid(format_args!(
                    "field {name:?} is defined twice"
                )));
            }
        }
        Ok(Shape::Record(fields))
    }
}

fn enumeration(object: &Object) -> Result<Shape, RegistryError> {
    required(object, "symbols")?;
    let mut symbols = BTreeSet::new();
    for symbol in texts(object, "symbols")? {
        check_name(symbol)?;
        if !symbols.insert(symbol.to_owned()) {
            return Err(RegistryError::invalid(format_args!("symbol {symbol:?} is defined twice")));
        }
    }
    let default = object.get("default").filter(|it| !it.is_null());
    if default.is_some_and(|it| !it.as_str().is_some_and(|it| symbols.contains(it))) {
        return Err(RegistryError::invalid("the default of an enum is not one of its symbols"));
    }
    let ordered = texts(object, "symbols")?.into_iter().map(str::to_owned).collect();
    Ok(Shape::Enum { symbols, ordered, has_default: default.is_some() })
}

fn required<'a>(object: &'a Object, key: &str) -> Result<&'a Value, RegistryError> {
    object.get(key).ok_or_else(|| RegistryError::invalid(format_args!("{key:?} is missing")))
}

/// Checks a name without a namespace. Like Avro's Java library, this accepts all letters.
fn check_name(name: &str) -> Result<(), RegistryError> {
    check_length(name)?;
    let is_valid = name.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && name.chars().all(|it| it.is_alphanumeric() || it == '_');
    if is_valid {
        Ok(())
    } else {
        Err(RegistryError::invalid(format_args!("{name:?} is not a name")))
    }
}
