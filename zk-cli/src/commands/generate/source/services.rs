//! Prints the trait and the client of an interface.

use zk_recipes::dubbo::java::types::Type;

use super::super::model::{JAVA_VALUE, Method, Rust};
use super::super::names::Scope;
use super::Printer;

/// The placeholders begin with `@`, which no name has.
const TEMPLATE: &str = r#"/// What a provider of `@interface` implements.
pub trait @Trait: Send + Sync + Sized + 'static {
@declarations    /// Makes it a service for a `JavaServer`. `parameters` are those of its URL, as in `group=eu&version=1.0`.
    fn into_service(self, parameters: &str) -> JavaService<Self> {
        JavaService::new(&format!("@interface?{parameters}"), DECLARATIONS, self)
@handlers    }
}

/// Calls `@interface`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct @Client(pub JavaClient);

impl @Client {
    /// Finds the providers. `parameters` are those of the consumer's URL, as in `application=web&group=eu&version=1.0`.
    pub async fn connect(registry: &Registry, parameters: &str) -> zk_recipes::Result<Self> {
        JavaClient::subscribe(registry, &format!("@interface?{parameters}")).await.map(Self::declared)
    }

    /// Uses a channel with options of its own.
    pub fn new(channel: Channel) -> Self {
        Self::declared(JavaClient::new(channel))
    }

    fn declared(client: JavaClient) -> Self {
        Self(client.declarations(DECLARATIONS).expect("the generated declarations are valid"))
    }
@calls}
"#;

impl Printer<'_> {
    pub(super) fn service(&self, interface: &str, methods: &[Method]) -> String {
        let (mut declarations, mut handlers, mut calls) = (String::new(), String::new(), String::new());
        for prefix in &self.model.allowed {
            handlers += &format!("            .consumers_allow({prefix:?})\n");
        }
        // The others would be taken for methods of `Arc`, or hide those of the client.
        let mut scope = Scope::new("connect new declared into_service clone drop");
        for method in methods {
            let is_overloaded =
                methods.iter().filter(|it| it.declared.name == method.declared.name).count() > 1;
            let types = method.declared.parameters.types.iter().filter(|_| is_overloaded).map(simple_name);
            let name =
                scope.snake(&types.fold(method.declared.name.clone(), |name, part| name + "_" + &part));
            let (signature, result) = (method.declared.signature(), self.rust(&method.result, None));
            let parameters = parameters(method);
            let list = |part: &dyn Fn(&str, &Rust) -> String| -> String {
                parameters.iter().map(|(name, rust)| format!(", {}", part(name, rust))).collect()
            };
            let (names, owned) = (
                list(&|name, _| name.into()),
                list(&|name, rust| format!("{name}: {}", self.rust(rust, None))),
            );
            declarations += &format!(
                "    /// `{signature}`\n    fn {name}(&self{owned}) -> impl Future<Output = Result<{result}, JavaException>> + Send;\n\n"
            );
            handlers += &format!(
                "            .method({signature:?}, |this: Arc<Self>{names}| async move {{ Self::{name}(&this{names}).await }})\n"
            );
            let borrowed = list(&|name, rust| format!("{name}: {}", self.argument(rust)));
            let lifetime = if borrowed.contains("'a") { "<'a>" } else { "" };
            let argument = |(name, rust): &(String, &Rust)| match rust {
                Rust::Option(_) => format!("{name}.into(),"),
                _ => format!("{name},"),
            };
            calls += &format!(
                "\n    /// `{signature}`\n    pub fn {name}{lifetime}(&self{borrowed}) -> JavaCall<{result}> {{\n        self.0.call({signature:?}, ({}))\n    }}\n",
                Vec::from_iter(parameters.iter().map(argument)).join(" ")
            );
        }
        let (name, client) = &self.service_names[interface];
        let parts = [
            ("@interface", interface),
            ("@Trait", name),
            ("@Client", client),
            ("@declarations", &declarations),
            ("@handlers", &handlers),
            ("@calls", &calls),
        ];
        parts
            .into_iter()
            .fold(TEMPLATE.to_owned(), |text, (placeholder, part)| text.replace(placeholder, part))
    }

    /// The type in which a client takes an argument. One that can be null takes a value or an `Option`.
    fn argument(&self, rust: &Rust) -> String {
        match rust {
            Rust::Option(inner) => match &**inner {
                Rust::Plain("String") => "impl Into<Option<&'a str>>".into(),
                Rust::Plain(scalar) if *scalar != "Bytes" => format!("impl Into<Option<{scalar}>>"),
                other => format!("impl Into<Option<&'a {}>>", self.rust(other, None)),
            },
            Rust::Plain(JAVA_VALUE) => format!("&{JAVA_VALUE}"),
            primitive => self.rust(primitive, None),
        }
    }
}

/// A parameter without a name is named after its type.
fn parameters(method: &Method) -> Vec<(String, &Rust)> {
    let mut scope = Scope::new("this");
    let all = method.parameters.iter().zip(&method.declared.parameters.types);
    all.map(|((name, rust), java)| {
        (scope.snake(&if name.is_empty() { simple_name(java) } else { name.clone() }), rust)
    })
    .collect()
}

fn simple_name(java: &Type) -> String {
    match java.is_array() {
        true => simple_name(java.argument(0)) + "_array",
        false => java.name.rsplit(['.', '$']).next().unwrap_or_default().to_owned(),
    }
}
