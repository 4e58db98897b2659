//! A service's condition rule, and the conditions in it that drain a provider.

use serde_json::{Value, json};
use zk_recipes::dubbo::validate_rule;

use super::rule_text;
use crate::commands::inspect::cache::Reader;
use crate::commands::inspect::dubbo::DRAIN_CONDITION;
use crate::error::{Error, Result};

const LIST: &str = "conditions";

/// dubbo-go cannot match an address, so it gets a condition of its own, in which `key` is `host` or `port`.
fn go_condition(key: &str, value: &str) -> String {
    format!("release = dubbo-golang* => {key} != {value}")
}

/// `None` unless the address is safe to put into a condition.
pub fn host_and_port(address: &str) -> Option<(&str, &str)> {
    let is_plain = address.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_[]%".contains(c));
    address.rsplit_once(':').filter(|(_, port)| is_plain && port.parse::<u16>().is_ok())
}

pub struct ConditionRule {
    pub path: String,
    /// Empty if the node is missing or blank.
    pub text: String,
    /// The version that was read. `None` if the node is missing.
    pub version: Option<i32>,
    parsed: Value,
    /// What precedes the address in a condition that drains it.
    prefix: String,
}

impl ConditionRule {
    pub async fn read(reader: &Reader<'_>, path: String) -> Result<Self> {
        let mut rule = ConditionRule {
            path,
            text: String::new(),
            version: None,
            parsed: Value::Null,
            prefix: DRAIN_CONDITION.into(),
        };
        match reader.get(&rule.path).await {
            Err(error) if error.is_no_node() => {}
            node => {
                let (data, stat) = node?;
                let text = std::str::from_utf8(&data).map_err(|_| format!("{} is not UTF-8", rule.path))?;
                rule.set_text(if text.trim().is_empty() { "" } else { text }.to_owned());
                rule.version = Some(stat.version);
            }
        }
        Ok(rule)
    }

    /// Selects the drains that were copied from the registry at `root`. Their conditions name it, so that restoring one
    /// leaves the drains of other registries.
    pub fn copies_from(self, root: &str) -> Self {
        let escape =
            |c: char| if c.is_ascii_alphanumeric() { c.to_string() } else { format!("-{:x}-", u32::from(c)) };
        let group: String = root.chars().skip(1).map(escape).collect();
        ConditionRule { prefix: format!("address != group-{group}:0 => address != "), ..self }
    }

    /// The addresses that it drains.
    pub fn drained(&self) -> Vec<String> {
        let conditions = self.conditions().filter(|_| self.is_enabled());
        conditions.filter_map(|condition| Some(condition.strip_prefix(&self.prefix)?.to_owned())).collect()
    }

    pub fn drains(&self, address: &str) -> bool {
        self.drained().iter().any(|drained| drained == address)
    }

    /// Adds the condition for `address` that Java and Rust follow, before all others. `key` is the service key.
    pub fn drain(&mut self, key: &str, address: &str) -> Result<()> {
        self.ensure_valid()?;
        if !self.is_enabled() {
            return Err(format!(
                "{} is disabled, and a drain needs it: enable or delete it first",
                self.path
            )
            .into());
        }
        let condition = format!("{}{address}", self.prefix);
        if self.text.is_empty() {
            self.set_text(format!(
                "configVersion: v3.0\nscope: service\nkey: {}\nenabled: true\nforce: true\nruntime: true\n\
                 {LIST}:\n- {}\n",
                json!(key),
                json!(condition)
            ));
        } else {
            self.insert(&condition)?;
        }
        Ok(())
    }

    /// Adds dubbo-go's condition. `others` are the addresses of the service's other providers. Returns the reason if
    /// dubbo-go will not follow.
    pub fn drain_for_go(&mut self, address: &str, others: &[String]) -> Result<Option<String>> {
        // Before v3.1, dubbo-go confuses `force` with `enabled`.
        if self.parsed["enabled"] != true || (self.parsed["force"] != true && !self.has_destinations()) {
            return Ok(Some(format!("they ignore {} without `enabled: true` and `force: true`", self.path)));
        }
        let (host, port) = host_and_port(address).unwrap_or_default();
        let on_host = others.iter().filter(|other| host_and_port(other).is_some_and(|other| other.0 == host));
        let condition = match on_host.count() {
            0 => go_condition("host", host),
            all if all == others.len() => go_condition("port", port),
            _ => return Ok(Some("they cannot tell it from another provider on its host".into())),
        };
        if !self.conditions().any(|existing| existing == condition) {
            self.insert(&condition)?;
        }
        Ok(None)
    }

    /// Removes the condition for `address` that Java and Rust follow.
    pub fn restore(&mut self, address: &str) -> Result<()> {
        self.ensure_valid()?;
        self.remove(&format!("{}{address}", self.prefix))
    }

    /// Removes dubbo-go's condition, unless another drained provider may depend on it.
    pub fn restore_for_go(&mut self, address: &str) -> Result<()> {
        let for_go = |address: &str| {
            let (host, port) = host_and_port(address).unwrap_or_default();
            [go_condition("host", host), go_condition("port", port)]
        };
        let needed: Vec<_> = self.drained().iter().flat_map(|other| for_go(other)).collect();
        for_go(address).iter().filter(|it| !needed.contains(it)).try_for_each(|it| self.remove(it))
    }

    fn set_text(&mut self, text: String) {
        (self.parsed, self.text) = (rule_text::parse(&text).unwrap_or_default(), text);
    }

    fn is_enabled(&self) -> bool {
        let enabled = self.parsed["enabled"].to_string().to_lowercase();
        !matches!(enabled.trim_matches('"'), "false" | "no" | "off")
    }

    /// Whether its conditions have the form of version 3.1.
    fn has_destinations(&self) -> bool {
        self.parsed["configVersion"]
            .as_str()
            .is_some_and(|version| version.to_lowercase().starts_with("v3.1"))
    }

    /// Each condition as `when => then`, or as an empty text if it has several destinations.
    fn conditions(&self) -> impl Iterator<Item = String> {
        let line = |item: &Value| {
            let [to] = &item["to"].as_array()?[..] else { return None };
            Some(format!("{} => {}", item["from"]["match"].as_str()?, to["match"].as_str()?))
        };
        let items = self.parsed[LIST].as_array().into_iter().flatten();
        items.map(move |item| item.as_str().map(str::to_owned).or_else(|| line(item)).unwrap_or_default())
    }

    /// The YAML of a condition in this rule.
    fn item(&self, condition: &str) -> String {
        match condition.split_once(" => ").filter(|_| self.has_destinations()) {
            Some((when, then)) => {
                format!("{{from: {{match: {}}}, to: [{{match: {}}}]}}", json!(when), json!(then))
            }
            None => json!(condition).to_string(),
        }
    }

    fn insert(&mut self, condition: &str) -> Result<()> {
        let text = rule_text::prepend(&self.text, LIST, &self.item(condition));
        self.set_text(text.ok_or_else(|| self.cannot_edit())?);
        self.ensure_valid()
    }

    fn remove(&mut self, condition: &str) -> Result<()> {
        loop {
            let Some(index) = self.conditions().position(|existing| existing == condition) else {
                return Ok(());
            };
            let text = rule_text::remove(&self.text, LIST, index, &self.item(condition));
            self.set_text(text.ok_or_else(|| self.cannot_edit())?);
        }
    }

    fn cannot_edit(&self) -> Error {
        format!("{} has a layout that the console cannot edit; change it in the tree", self.path).into()
    }

    /// Fails if consumers reject the rule. They may still use an earlier version, which an edit would not change.
    fn ensure_valid(&self) -> Result<()> {
        match validate_rule(&self.text) {
            Err(problem) if !self.text.is_empty() => {
                Err(format!("fix {} first: {problem}", self.path).into())
            }
            _ => Ok(()),
        }
    }
}
