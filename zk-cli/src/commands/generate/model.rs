//! Decides which Rust items the interfaces need, and the Rust type of each field, parameter and result.

use std::collections::{BTreeMap, BTreeSet};

use zk_recipes::dubbo::java::declarations::{self, Declarations};
use zk_recipes::dubbo::java::shape::{Shape, shape};
use zk_recipes::dubbo::java::types::Type;
use zk_recipes::dubbo::java::{class, collections::container};

use super::initializers::{self, Initial};
use super::jar::{ALLOWLIST, Classes};
use crate::error::Result;

pub const JAVA_VALUE: &str = "JavaValue";

#[derive(Debug, Clone, PartialEq)]
pub enum Rust {
    Plain(&'static str),
    Variable(String),
    Option(Box<Rust>),
    Vec(Box<Rust>),
    Map(Box<[Rust; 2]>),
    /// With an argument for each type variable of its class.
    Item(Key, Vec<Rust>),
}

/// A class, and what the item is for it.
pub type Key = (String, Kind);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An enum with a variant for the class and each of its subclasses.
    Family,
    Struct,
    Enum,
    Exception,
}

#[derive(Default)]
pub struct Item {
    pub variables: Vec<String>,
    /// Fields, constants or classes, by their Java names.
    pub members: Vec<Member>,
}

pub struct Member {
    pub name: String,
    pub rust: Rust,
    pub initial: Option<Initial>,
}

pub struct Method {
    pub declared: class::Method,
    /// With their Java names, which are empty if the jar lacks them.
    pub parameters: Vec<(String, Rust)>,
    pub result: Rust,
}

pub struct Model<'a> {
    classes: &'a Classes,
    /// Those of the classes whose fields are all known.
    known: Declarations,
    /// For each type, the classes that its values can have.
    concrete: BTreeMap<String, Vec<&'a str>>,
    /// The items that have no members yet.
    pending: Vec<Key>,
    /// The collection classes of the jars that enclose the type that is being translated.
    expanding: BTreeSet<String>,
    /// The classes to declare, with whether their methods are those of a service.
    declared: BTreeMap<String, bool>,
    pub services: BTreeMap<String, Vec<Method>>,
    pub items: BTreeMap<Key, Item>,
    /// The prefixes in the jars' allowlists that cover an exception.
    pub allowed: Vec<String>,
    /// What the user should know about the result.
    pub remarks: BTreeSet<String>,
}

impl<'a> Model<'a> {
    /// Without any `interfaces`, it chooses them.
    pub fn new(classes: &'a Classes, interfaces: &[String]) -> Result<Self> {
        if !interfaces.is_empty() {
            return Model::of(classes, interfaces);
        }
        let public = classes
            .iter()
            .filter(|(_, class)| class.is_in_first_jar && class.is_public && class.is_interface);
        let mut model = Model::empty(classes);
        let is_offered = |name: &&String| {
            model.known.class(name).is_some_and(|class| class.variables.is_empty())
                && !model.known.methods(name, |_| true).is_empty()
        };
        let mut interfaces = Vec::from_iter(public.map(|(name, _)| name).filter(is_offered).cloned());
        // The types of values are those that the methods lead to.
        for interface in &interfaces {
            model.methods(interface);
        }
        model.complete();
        let values = Vec::from_iter(interfaces.extract_if(.., |name| model.declared.contains_key(name)));
        if interfaces.is_empty() {
            return Err(
                "the first jar has no public interface of a service; name one with --interface".into()
            );
        }
        let mut model = Model::of(classes, &interfaces)?;
        let is_like_a_service =
            |name: &&String| classes[*name].methods.iter().any(|method| !method.is_accessor);
        let remark = |name| {
            format!(
                "{name} gets no trait, because it is the type of a value; name it with --interface if it is a service"
            )
        };
        model.remarks.extend(values.iter().filter(is_like_a_service).map(remark));
        Ok(model)
    }

    fn empty(classes: &'a Classes) -> Self {
        let (mut known, mut concrete) = (Declarations::default(), BTreeMap::<_, Vec<_>>::new());
        for (_, class) in classes.iter().filter(|(name, _)| role(classes, name) != Role::Opaque) {
            // A class whose names are not Java's stays unknown.
            let _ = known.add(&class.declaration(class.is_interface));
        }
        for name in classes.keys().filter(|name| !is_local(name)) {
            let own = Type::named(name);
            let has_values = match shape(&known, &own) {
                Shape::Enum(_) => true,
                Shape::Object => known.class(name).is_some_and(|class| !class.is_abstract),
                _ => false,
            };
            for ancestor in known.ancestors(&own).into_iter().filter(|_| has_values) {
                concrete.entry(ancestor.name.to_string()).or_default().push(&**name);
            }
        }
        let (pending, expanding, declared, services, items, allowed, remarks) = Default::default();
        Model { classes, known, concrete, pending, expanding, declared, services, items, allowed, remarks }
    }

    fn of(classes: &'a Classes, interfaces: &[String]) -> Result<Self> {
        let mut model = Model::empty(classes);
        for interface in interfaces {
            model.add_service(interface)?;
        }
        // A method need not declare an unchecked exception.
        for (name, _) in classes.iter().filter(|(_, class)| class.is_in_first_jar && class.is_public) {
            model.add_exception(name);
        }
        model.complete();
        Ok(model)
    }

    /// Applies the jars' allowlists, and names the classes that Java will not read by default.
    pub fn allowing(mut self, prefixes: &BTreeSet<String>) -> Self {
        let of_kind = |kind| self.items.keys().filter(move |key| key.1 == kind).map(|key| &*key.0);
        let covers = |prefix: &&String| of_kind(Kind::Exception).any(|class| class.starts_with(*prefix));
        let mentioned = Vec::from_iter(self.services.keys().flat_map(|name| self.known.mentioned(name)));
        let is_refused =
            |class: &&str| !prefixes.iter().chain(&mentioned).any(|prefix| class.starts_with(prefix));
        for (kind, effect) in [
            (Kind::Struct, "reads them as maps"),
            (Kind::Enum, "does not read them"),
            (Kind::Exception, "gets a RuntimeException from Rust"),
        ] {
            let refused = Vec::from_iter(of_kind(kind).filter(is_refused)).join(", ");
            if !refused.is_empty() {
                self.remarks
                    .insert(format!("add these to the jar's {ALLOWLIST}, or Dubbo 3 {effect}: {refused}"));
            }
        }
        self.allowed = prefixes.iter().filter(covers).cloned().collect();
        self
    }

    /// The text that the library gets.
    pub fn declarations(&self) -> String {
        self.declared.iter().map(|(name, is_service)| self.classes[name].declaration(*is_service)).collect()
    }

    fn add_service(&mut self, interface: &str) -> Result<()> {
        if self.known.class(interface).is_none() || !self.classes[interface].is_interface {
            return Err(format!(
                "the jars have no interface {interface}; a nested one is written as a.Outer$Inner"
            )
            .into());
        }
        for ancestor in self.known.ancestors(&Type::named(interface)) {
            let name = &*ancestor.name;
            if self.known.class(name).is_some() {
                self.declared.insert(name.to_owned(), true);
                let left_out =
                    self.classes[name].methods.iter().filter_map(|it| Some((&it.name, it.obstacle?)));
                self.remarks.extend(
                    left_out.map(|(method, why)| format!("{name}.{method} is left out, because {why}")),
                );
            } else if declarations::is_own_class(name) {
                return Err(format!("{interface} extends {name}, which is in none of the jars; add its jar, or choose others with --interface").into());
            }
        }
        let methods = self.methods(interface);
        for class in methods.iter().flat_map(|method| &method.declared.throws) {
            if declarations::is_own_class(class) && self.known.class(class).is_none() {
                return Err(
                    format!("{interface} throws {class}; it or a superclass is in none of the jars").into()
                );
            }
            self.declare(&Type::named(class));
            for subclass in self.concrete.get(class).cloned().unwrap_or_default() {
                self.add_exception(subclass);
            }
        }
        self.services.insert(interface.to_owned(), methods);
        Ok(())
    }

    fn add_exception(&mut self, class: &str) {
        let is_concrete = self.known.class(class).is_some_and(|it| !it.is_abstract) && !is_local(class);
        if is_concrete && role(self.classes, class) == Role::Exception {
            self.item(Kind::Exception, &Type::named(class), &[]);
        }
    }

    fn methods(&mut self, interface: &str) -> Vec<Method> {
        let (classes, ancestors) = (self.classes, self.known.ancestors(&Type::named(interface)));
        let compiled =
            || ancestors.iter().filter_map(|it| classes.get(&*it.name)).flat_map(|class| &class.methods);
        let declared = self.known.methods(interface, |_| true);
        let method = |declared: class::Method| {
            let descriptor: String = declared.parameters.erased.iter().map(Type::descriptor).collect();
            let own = compiled().find(|it| it.name == declared.name && it.descriptor == descriptor);
            let name =
                |index: usize| own.and_then(|it| it.parameter_names.get(index)).cloned().unwrap_or_default();
            let types = declared.parameters.types.iter().enumerate();
            let parameters = types.map(|(index, java)| (name(index), self.nullable(java, &[]))).collect();
            Method { parameters, result: self.nullable(&declared.value_type(), &[]), declared }
        };
        declared.into_iter().map(method).collect()
    }

    fn declare(&mut self, java: &Type) {
        for ancestor in self.known.ancestors(java).iter().filter(|it| self.known.class(&it.name).is_some()) {
            self.declared.entry(ancestor.name.to_string()).or_default();
        }
    }

    fn nullable(&mut self, java: &Type, variables: &[String]) -> Rust {
        match self.rust(java, variables) {
            rust if java.is_primitive() || matches!(rust, Rust::Plain(JAVA_VALUE | "()")) => rust,
            rust => Rust::Option(Box::new(rust)),
        }
    }

    /// The type of a value that is not null. `variables` are those in scope.
    fn rust(&mut self, java: &Type, variables: &[String]) -> Rust {
        let name = &*java.name;
        if variables.iter().any(|variable| variable == name) {
            return Rust::Variable(name.to_owned());
        }
        self.declare(java);
        let is_collection = matches!(shape(&self.known, java), Shape::List(_) | Shape::Map(..));
        if !is_collection || self.known.class(name).is_none() {
            return self.translate(java, variables);
        } else if !self.expanding.insert(name.to_owned()) {
            // It contains itself, as `Tree extends HashMap<String, Tree>` does.
            return Rust::Plain(JAVA_VALUE);
        }
        let rust = self.translate(java, variables);
        self.expanding.remove(name);
        rust
    }

    fn translate(&mut self, java: &Type, variables: &[String]) -> Rust {
        let name = &*java.name;
        Rust::Plain(match shape(&self.known, java) {
            Shape::Unit => "()",
            Shape::Bool => "bool",
            Shape::Int(8) => "i8",
            Shape::Int(16) => "i16",
            Shape::Int(32) => "i32",
            Shape::Int(_) => "i64",
            Shape::Float(32) => "f32",
            Shape::Float(_) => "f64",
            Shape::Text(_) if ["char", "java.lang.Character"].contains(&name) => "char",
            Shape::Text(_) => "String",
            Shape::List(element) if element.name == "byte" => "Bytes",
            Shape::List(element) => return Rust::Vec(Box::new(self.nullable(&element, variables))),
            Shape::Map(key, value) => {
                return Rust::Map(Box::new([key, value].map(|it| self.rust(&it, variables))));
            }
            Shape::Enum(_) => return self.item(Kind::Enum, java, variables),
            Shape::Object => match self.values_of(name)[..] {
                [] => JAVA_VALUE,
                [only] if only == name => return self.item(Kind::Struct, java, variables),
                _ => return self.item(Kind::Family, java, variables),
            },
            Shape::Unknown if declarations::is_own_class(name) => {
                self.remarks.insert(format!(
                    "{name} is a JavaValue, because it or a superclass is in none of the jars"
                ));
                JAVA_VALUE
            }
            Shape::Any | Shape::Unknown => JAVA_VALUE,
        })
    }

    /// An exception that is a value keeps its stack trace, so it is no struct.
    fn values_of(&self, name: &str) -> Vec<&'a str> {
        let all = self.concrete.get(name).into_iter().flatten().copied();
        all.filter(|class| role(self.classes, class) == Role::Value).collect()
    }

    fn item(&mut self, kind: Kind, java: &Type, variables: &[String]) -> Rust {
        let (key, own) =
            ((java.name.to_string(), kind), self.known.class(&java.name).expect("it has a shape"));
        let own = Vec::from_iter(own.variables.iter().map(|(name, _)| name.to_string()));
        let arguments = (0..own.len()).map(|index| self.rust(java.argument(index), variables)).collect();
        self.declare(java);
        self.items.entry(key.clone()).or_insert_with(|| {
            self.pending.push(key.clone());
            Item { variables: own, members: Vec::new() }
        });
        Rust::Item(key, arguments)
    }

    /// Gives the items their members, which adds further items.
    fn complete(&mut self) {
        while let Some(key) = self.pending.pop() {
            let variables = self.items[&key].variables.clone();
            let arguments = variables.iter().map(|name| Type::named(name)).collect();
            let open = Type { name: key.0.as_str().into(), arguments };
            let members = match key.1 {
                Kind::Struct | Kind::Exception => self.fields(&open, &variables),
                Kind::Family => self.subclasses(&open, &variables),
                Kind::Enum => {
                    let constants = self
                        .known
                        .class(&key.0)
                        .iter()
                        .flat_map(|it| it.constants.clone())
                        .flatten()
                        .collect::<Vec<_>>();
                    constants
                        .into_iter()
                        .map(|name| Member { name, rust: Rust::Plain("()"), initial: None })
                        .collect()
                }
            };
            self.items.insert(key, Item { variables, members });
        }
    }

    /// Those of the superclasses come first, except any that a subclass declares again.
    fn fields(&mut self, open: &Type, variables: &[String]) -> Vec<Member> {
        let (classes, ancestors, mut seen) = (self.classes, self.known.ancestors(open), BTreeSet::new());
        let bean = self.known.bean(open);
        let visible = bean.fields.iter().filter(|(name, _)| seen.insert(name.to_string()));
        let mut fields =
            Vec::from_iter(visible.filter_map(|(name, java)| Some((name.to_string(), java.clone()?))));
        let declares = |class: &Type, name: &str| {
            self.known.class(&class.name).is_some_and(|class| class.fields.iter().any(|(own, _)| own == name))
        };
        fields.sort_by_key(|(name, _)| {
            std::cmp::Reverse(ancestors.iter().position(|class| declares(class, name)))
        });
        let own = classes.get_key_value(&*open.name);
        let lineage = std::iter::successors(own, |(_, it)| classes.get_key_value(it.superclass.as_ref()?));
        let lineage = lineage.take(classes.len()).map(|(name, class)| (&**name, &*class.bodies));
        let (mut initials, does_more) = initializers::of(&Vec::from_iter(lineage));
        if does_more {
            let name = &open.name;
            self.remarks.insert(format!(
                "the default of {name} lacks what the methods that its constructor calls may set"
            ));
        }
        let member = |(name, java): (String, Type)| Member {
            rust: self.nullable(&java, variables),
            initial: initials.remove(&name),
            name,
        };
        fields.into_iter().map(member).collect()
    }

    fn subclasses(&mut self, open: &Type, variables: &[String]) -> Vec<Member> {
        let classes = self.values_of(&open.name);
        let member = |class: &str| {
            let java =
                Type { name: class.into(), arguments: self.known.infer(class, open).unwrap_or_default() };
            let kind = if let Shape::Enum(_) = shape(&self.known, &java) { Kind::Enum } else { Kind::Struct };
            Member { name: class.to_owned(), rust: self.item(kind, &java, variables), initial: None }
        };
        classes.into_iter().map(member).collect()
    }
}

#[derive(PartialEq)]
enum Role {
    /// An interface, or a class whose state is its fields, its name or its elements.
    Value,
    Exception,
    /// It inherits from a class that is not in the jars.
    Opaque,
}

fn role(classes: &Classes, name: &str) -> Role {
    let lineage = std::iter::successors(Some(name), |name| classes.get(*name)?.superclass.as_deref());
    // A damaged jar can have a cycle.
    match lineage.take(classes.len() + 1).last().unwrap_or(name) {
        "java.lang.Object" | "java.lang.Record" | "java.lang.Enum" => Role::Value,
        root if container(root).is_some() => Role::Value,
        root if !declarations::is_own_class(root) && declarations::is_throwable(root) => Role::Exception,
        _ => Role::Opaque,
    }
}

/// Whether it is anonymous, or declared in a method.
fn is_local(class: &str) -> bool {
    class.split('$').skip(1).any(|part| part.starts_with(|c: char| c.is_ascii_digit()))
}
