//! The classes and interfaces of a service, as `javap -p` prints them.

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::RwLock;

use super::bean::Bean;
use super::class::{Class, Method, Parameters};
use super::types::{Bindings, OBJECT, Parser, Type};
use crate::codec::bom_len;
use crate::dubbo::hessian::Result;

/// A generic class can have ever larger types in it.
const MAX_BEANS: usize = 10_000;
const MODIFIERS: [&str; 12] = [
    "public",
    "protected",
    "private",
    "static",
    "final",
    "abstract",
    "default",
    "transient",
    "volatile",
    "synchronized",
    "native",
    "strictfp",
];

#[derive(Debug, Clone, Default)]
pub struct Declarations {
    classes: HashMap<String, Arc<Class>>,
    /// Those that have been asked for.
    beans: Arc<RwLock<HashMap<Type, Arc<Bean>>>>,
}

impl Declarations {
    pub fn add(&mut self, text: &str) -> Result<()> {
        self.beans = Arc::default();
        let lines = text[bom_len(text)..].lines();
        let code = lines.map(|line| {
            line.split("//").next().filter(|_| !line.trim_start().starts_with("Compiled from ")).unwrap_or("")
        });
        let text = code.collect::<Vec<_>>().join("\n");
        let mut parser = Parser(&text);
        if parser.peek().is_empty() {
            return Err("the declarations are empty".into());
        }
        while !parser.peek().is_empty() {
            let (name, class) = class(&mut parser).map_err(|error| {
                let line = text[..text.len() - parser.0.len()].matches('\n').count() + 1;
                format!("line {line} of the declarations, which must be as `javap -p` prints them: {error}")
            })?;
            self.classes.insert(name.to_owned(), Arc::new(class));
        }
        Ok(())
    }

    pub fn class(&self, name: &str) -> Option<&Class> {
        self.classes.get(name).map(Arc::as_ref)
    }

    /// The fields and properties of a type, with its type arguments in place of its variables.
    pub fn bean(&self, of: &Type) -> Arc<Bean> {
        if let Some(known) = self.beans.read().get(of) {
            return known.clone();
        }
        let ancestors = self.ancestors(of).into_iter().map(|it| (self.classes.get(&*it.name).cloned(), it));
        let (bean, mut beans) = (Arc::new(Bean::new(ancestors.collect())), self.beans.write());
        if beans.len() < MAX_BEANS && self.classes.contains_key(&*of.name) {
            beans.insert(of.clone(), bean.clone());
        }
        bean
    }

    /// The type itself, and then its known supertypes, each once.
    pub fn ancestors(&self, of: &Type) -> Vec<Type> {
        let (mut found, mut next) = (vec![of.clone()], 0);
        while let Some(current) = found.get(next) {
            if let Some(class) = self.class(&current.name) {
                let bindings = class.bindings(current);
                for parent in &class.parents {
                    if found.iter().all(|known| known.name != parent.name) {
                        found.push(parent.substitute(&bindings));
                    }
                }
            }
            next += 1;
        }
        found
    }

    /// The type arguments with which a class is a subtype of `wanted`.
    pub fn infer(&self, name: &str, wanted: &Type) -> Option<Vec<Type>> {
        fn find<'a>(variable: &Type, pattern: &Type, actual: &'a Type) -> Option<&'a Type> {
            let mut pairs = pattern.arguments.iter().zip(&actual.arguments);
            if pattern == variable {
                Some(actual)
            } else {
                pairs.find_map(|(pattern, actual)| find(variable, pattern, actual))
            }
        }
        let open = Type {
            name: name.into(),
            arguments: self.class(name)?.variables.iter().map(|(name, _)| Type::named(name)).collect(),
        };
        // The supertypes of the JDK's collections are not declared, but have the same variables.
        let is_related = |it: &Type| {
            it.name == wanted.name
                || [it, wanted].iter().all(|it| it.name.starts_with("java.util.") && !it.arguments.is_empty())
        };
        let pattern = self.ancestors(&open).into_iter().find(is_related)?;
        Some(
            open.arguments
                .iter()
                .map(|variable| {
                    find(variable, &pattern, wanted).cloned().unwrap_or_else(|| Type::named(OBJECT))
                })
                .collect(),
        )
    }

    /// The methods of an interface that have a wanted name, inherited ones included.
    pub fn methods(&self, interface: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<Method> {
        let mut found: Vec<Method> = Vec::new();
        for ancestor in self.ancestors(&Type::named(interface)) {
            let Some(class) = self.class(&ancestor.name) else { continue };
            for method in class.methods.iter().filter(|it| is_wanted(&it.name)) {
                let with = |bindings| {
                    Vec::from_iter(method.parameters.types.iter().map(|it| it.substitute(bindings)))
                };
                let bindings = class.bindings(&ancestor);
                let (erased, types) = (with(&class.variables), with(&bindings));
                let has = |other: &Method, types: &[Type]| {
                    // An override can have a raw type in place of a generic one.
                    let own = other.parameters.types.iter().map(Type::erasure);
                    other.name == method.name && own.eq(types.iter().map(Type::erasure))
                };
                if let Some(overriding) = found.iter_mut().find(|it| has(it, &types)) {
                    overriding.overridden.push(erased.clone());
                    // The compiler may have added a bridge from the overridden method.
                    found.retain(|bridge| has(bridge, &types) || !has(bridge, &erased));
                } else {
                    let (parameters, result) =
                        (Parameters { erased, types }, method.result.substitute(&bindings));
                    found.push(Method { parameters, result, ..method.clone() });
                }
            }
        }
        found
    }

    /// The declared classes that an interface leads to through signatures, supertypes and fields. Dubbo 3 reads no others unless its
    /// `security/serialize.allowlist` has a prefix of their names.
    pub fn mentioned(&self, interface: &str) -> BTreeSet<String> {
        let (mut found, mut pending) = (BTreeSet::new(), vec![Type::named(interface)]);
        for method in self.methods(interface, |_| true) {
            pending.extend(method.throws.iter().map(|class| Type::named(class)));
            pending.extend(method.parameters.types.into_iter().chain([method.result]));
        }
        while let Some(next) = pending.pop() {
            pending.extend(next.arguments.iter().cloned());
            if self.class(&next.name).is_some() && found.insert(next.name.to_string()) {
                pending.extend(self.ancestors(&next));
                pending.extend(self.bean(&next).fields.iter().filter_map(|(_, of)| of.clone()));
            }
        }
        found
    }
}

/// Whether a name is neither a type variable nor from the JDK or Dubbo.
pub fn is_own_class(name: &str) -> bool {
    name.contains('.')
        && !["java.", "javax.", "org.apache.dubbo.", "com.alibaba.dubbo."]
            .iter()
            .any(|it| name.starts_with(it))
}

/// Tells by the name alone, which suits the classes of the JDK.
pub fn is_throwable(name: &str) -> bool {
    ["Exception", "Error", ".Throwable"].iter().any(|end| name.ends_with(end))
}

fn modifiers(parser: &mut Parser<'_>) -> Vec<&'static str> {
    std::iter::from_fn(|| MODIFIERS.into_iter().find(|modifier| parser.accept(modifier))).collect()
}

fn variables(parser: &mut Parser<'_>) -> Result<Bindings> {
    let mut bindings = Bindings::new();
    if parser.accept("<") {
        parser.list(",", |parser| {
            let name = parser.name()?.to_owned();
            let bound = if parser.accept("extends") {
                parser.list("&", Parser::java_type)?.remove(0)
            } else {
                Type::named(OBJECT)
            };
            // A bound may mention its own variable.
            let bound = bound.substitute(&vec![(name.clone(), Type::named(OBJECT))]).substitute(&bindings);
            bindings.push((name, bound));
            Ok(())
        })?;
        parser.expect(">")?;
    }
    Ok(bindings)
}

fn class<'a>(parser: &mut Parser<'a>) -> Result<(&'a str, Class)> {
    let is_abstract = modifiers(parser).contains(&"abstract") || parser.peek() == "interface";
    if !parser.accept("class") && !parser.accept("interface") {
        return Err(parser.unexpected("`class` or `interface`"));
    }
    let name = parser.name()?;
    let mut class = Class { is_abstract, variables: variables(parser)?, ..Class::default() };
    while parser.accept("extends") || parser.accept("implements") {
        class.parents.extend(parser.list(",", Parser::java_type)?);
    }
    class.constants = class.parents.iter().any(|parent| parent.name == "java.lang.Enum").then(Vec::new);
    parser.expect("{")?;
    while !parser.accept("}") {
        member(parser, name, &mut class)?;
        parser.expect(";")?;
    }
    Ok((name, class))
}

fn member(parser: &mut Parser<'_>, class_name: &str, class: &mut Class) -> Result<()> {
    let modifiers = modifiers(parser);
    if parser.accept("{") {
        return parser.expect("}");
    }
    let (variables, member_type) = (variables(parser)?, parser.java_type()?);
    // A constructor has no name after its type.
    let name = if parser.peek() == "(" { "" } else { parser.name()? }.to_owned();
    let is_static = modifiers.contains(&"static");
    if parser.accept("(") {
        let types = Vec::from_iter(parser.parameters()?.iter().map(|it| it.substitute(&variables)));
        let mut throws = Vec::new();
        if parser.accept("throws") {
            let list;
            (list, parser.0) = parser.0.split_at(parser.0.find(';').unwrap_or(parser.0.len()));
            throws.extend(list.split(',').map(|class| class.trim().replace('/', ".")));
        }
        let (parameters, result) =
            (Parameters { erased: types.clone(), types }, member_type.substitute(&variables));
        let method = Method { name, parameters, overridden: Vec::new(), result, throws };
        class.methods.extend((!is_static && !modifiers.contains(&"private")).then_some(method));
    } else if !is_static {
        // Hessian writes such a field as a plain date, except in a record.
        let is_date = ["java.sql.Date", "java.sql.Time", "java.sql.Timestamp"].contains(&&*member_type.name)
            && class.parents.iter().all(|it| it.name != "java.lang.Record");
        let member_type = if is_date { Type::named("java.util.Date") } else { member_type };
        class.public_fields.extend(modifiers.contains(&"public").then(|| name.clone()));
        class.fields.push((name, (!modifiers.contains(&"transient")).then_some(member_type)));
    } else if let Some(constants) = class.constants.as_mut().filter(|_| member_type.name == class_name) {
        constants.push(name);
    }
    Ok(())
}
