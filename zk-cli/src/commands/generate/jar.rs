//! Reads the classes of jars.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use cafebabe::attributes::{AttributeData, AttributeInfo};
use cafebabe::{ClassAccessFlags, ClassFile, FieldAccessFlags, FieldInfo, MethodAccessFlags, MethodInfo};

use super::initializers::{self, Body};
use super::signatures::Reader;
use crate::error::{Context, Result};

const MAX_CLASS_BYTES: u64 = 16 << 20;
/// A method with such a parameter is a stream, and not a call.
const STREAM_OBSERVER: &str = "org/apache/dubbo/common/stream/StreamObserver";
/// The library's limit.
const MAX_PARAMETERS: usize = 16;

/// Its lines are the prefixes of further classes that Dubbo may read.
pub const ALLOWLIST: &str = "security/serialize.allowlist";

#[derive(Default)]
pub struct Jars {
    pub classes: Classes,
    /// The prefixes in their allowlists.
    pub allowed: BTreeSet<String>,
}

/// By their full names.
pub type Classes = BTreeMap<String, Class>;

pub struct Class {
    pub is_in_first_jar: bool,
    pub is_public: bool,
    pub is_interface: bool,
    pub superclass: Option<String>,
    /// As in its declaration, up to the brace.
    header: String,
    fields: Vec<String>,
    pub methods: Vec<Method>,
    pub bodies: Vec<Body>,
}

/// One that is public, and not static.
pub struct Method {
    pub name: String,
    /// That of its parameters, without the parentheses.
    pub descriptor: String,
    /// Empty unless it was compiled with `-parameters`.
    pub parameter_names: Vec<String>,
    /// Why it can be neither called nor served.
    pub obstacle: Option<&'static str>,
    pub is_accessor: bool,
    declaration: String,
}

impl Class {
    /// Only a service needs other methods than getters and setters.
    pub fn declaration(&self, is_service: bool) -> String {
        let methods =
            self.methods.iter().filter(|it| it.obstacle.is_none() && (is_service || it.is_accessor));
        let members = self.fields.iter().chain(methods.map(|it| &it.declaration));
        members.fold(format!("{} {{\n", self.header), |text, member| text + "  " + member + ";\n") + "}\n"
    }
}

/// As on a class path, the first class of a name counts.
pub fn read(paths: &[PathBuf]) -> Result<Jars> {
    let mut jars = Jars::default();
    for (index, path) in paths.iter().enumerate() {
        read_jar(path, index == 0, &mut jars).context(path.display())?;
    }
    Ok(jars)
}

fn read_jar(path: &Path, is_first: bool, Jars { classes, allowed }: &mut Jars) -> Result<()> {
    let mut jar = zip::ZipArchive::new(BufReader::new(File::open(path)?)).context("not a jar")?;
    let mut count = 0;
    for index in 0..jar.len() {
        let entry = jar.by_index(index)?;
        let file = entry.name()?.into_owned();
        let is_class =
            file.ends_with(".class") && !file.ends_with("-info.class") && !file.starts_with("META-INF/");
        if !is_class && file != ALLOWLIST {
            continue;
        } else if entry.size() > MAX_CLASS_BYTES {
            return Err(format!("{file} exceeds the limit of {} MiB", MAX_CLASS_BYTES >> 20).into());
        }
        let mut bytes = Vec::new();
        entry.take(MAX_CLASS_BYTES).read_to_end(&mut bytes).context(&file)?;
        if !is_class {
            let text = String::from_utf8_lossy(&bytes);
            allowed.extend(text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned));
            continue;
        }
        let parsed = cafebabe::parse_class(&bytes).map_err(|error| format!("{file}: {error}"))?;
        count += 1;
        if !parsed.access_flags.intersects(ClassAccessFlags::SYNTHETIC | ClassAccessFlags::ANNOTATION) {
            let class =
                convert(&parsed, is_first).ok_or_else(|| format!("{file} has a malformed signature"))?;
            classes.entry(dotted(&parsed.this_class)).or_insert(class);
        }
    }
    if count == 0 { Err("it has no class files".into()) } else { Ok(()) }
}

fn dotted(name: &str) -> String {
    name.replace('/', ".")
}

fn signature<'a>(attributes: &'a [AttributeInfo<'_>]) -> Option<&'a str> {
    attributes
        .iter()
        .find_map(|it| if let AttributeData::Signature(text) = &it.data { Some(&**text) } else { None })
}

fn convert(class: &ClassFile<'_>, is_in_first_jar: bool) -> Option<Class> {
    let has = |flag| class.access_flags.contains(flag);
    let erased: String =
        class.super_class.iter().chain(&class.interfaces).map(|name| format!("L{name};")).collect();
    let mut reader = Reader::new(signature(&class.attributes).unwrap_or(&erased), &[]);
    let kind = match (has(ClassAccessFlags::INTERFACE), has(ClassAccessFlags::ABSTRACT)) {
        (true, _) => "interface",
        (false, true) => "abstract class",
        (false, false) => "class",
    };
    let header = format!("{kind} {}{}", dotted(&class.this_class), reader.class()?);
    // Only the name of an enum constant travels.
    let is_enum = has(ClassAccessFlags::ENUM);
    let travels = |it: &&FieldInfo<'_>| match is_enum {
        true => it.access_flags.contains(FieldAccessFlags::ENUM),
        false => !it.access_flags.intersects(FieldAccessFlags::STATIC | FieldAccessFlags::SYNTHETIC),
    };
    let is_offered = |it: &&MethodInfo<'_>| {
        let is_hidden = it.access_flags.intersects(MethodAccessFlags::STATIC | MethodAccessFlags::SYNTHETIC);
        it.access_flags.contains(MethodAccessFlags::PUBLIC) && !is_hidden && !is_enum && it.name != "<init>"
    };
    let variables = &reader.variables;
    Some(Class {
        is_in_first_jar,
        is_public: has(ClassAccessFlags::PUBLIC),
        is_interface: has(ClassAccessFlags::INTERFACE),
        superclass: class.super_class.as_deref().map(dotted),
        header,
        fields: class.fields.iter().filter(travels).map(|it| field(it, variables)).collect::<Option<_>>()?,
        methods: class
            .methods
            .iter()
            .filter(is_offered)
            .map(|it| method(it, variables))
            .collect::<Option<_>>()?,
        bodies: initializers::read(class),
    })
}

fn field(field: &FieldInfo<'_>, variables: &[&str]) -> Option<String> {
    let modifiers = [
        (FieldAccessFlags::PUBLIC, "public "),
        (FieldAccessFlags::STATIC, "static "),
        (FieldAccessFlags::TRANSIENT, "transient "),
    ];
    let modifiers: String =
        modifiers.iter().filter(|it| field.access_flags.contains(it.0)).map(|it| it.1).collect();
    let erased = field.descriptor.to_string();
    let java_type = Reader::new(signature(&field.attributes).unwrap_or(&erased), variables).field()?;
    Some(format!("{modifiers}{java_type} {}", field.name))
}

fn method(method: &MethodInfo<'_>, variables: &[&str]) -> Option<Method> {
    let (erased, parameters) = (method.descriptor.to_string(), &method.descriptor.parameters);
    let mut declaration =
        Reader::new(signature(&method.attributes).unwrap_or(&erased), variables).method(&method.name)?;
    let mut parameter_names = Vec::new();
    for attribute in &method.attributes {
        match &attribute.data {
            AttributeData::Exceptions(classes) if !classes.is_empty() => {
                declaration += &format!(" throws {}", dotted(&classes.join(", ")));
            }
            AttributeData::MethodParameters(all) => {
                parameter_names =
                    all.iter().map(|it| it.name.as_deref().unwrap_or_default().to_owned()).collect();
            }
            _ => {}
        }
    }
    let prefixes: &[_] = match parameters.len() {
        0 => &["get", "is"],
        1 => &["set"],
        _ => &[],
    };
    let obstacles = [
        (erased.contains(STREAM_OBSERVER), "it is a stream"),
        (parameters.len() > MAX_PARAMETERS, "it has more than 16 parameters"),
    ];
    Some(Method {
        name: method.name.to_string(),
        descriptor: parameters.iter().map(ToString::to_string).collect(),
        parameter_names,
        obstacle: obstacles.into_iter().find_map(|(applies, why)| applies.then_some(why)),
        is_accessor: prefixes.iter().any(|prefix| method.name.starts_with(prefix)),
        declaration,
    })
}
