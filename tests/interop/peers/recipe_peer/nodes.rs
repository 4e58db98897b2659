//! Persistent nodes, TTL nodes and groups.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::time::{sleep, timeout};
use zk_recipes::{GroupLayout, GroupMember, GroupMonitor, Member, PersistentNode, TtlNode};

use crate::{Args, BoxError, CallFuture, Context, Handle, hex, unknown_method};

pub fn create(context: &Context, kind: &str, args: &Args) -> Result<Option<Box<dyn Handle>>, BoxError> {
    Ok(Some(match kind {
        "node" | "ttl-node" => Box::new(NodeHandle {
            context: context.clone(),
            path: args.text(0)?.to_owned(),
            data: args.bytes(1)?,
            ttl: args.duration(2).ok(),
            node: None,
        }),
        "member" => group(context, args, GroupLayout::Curator, args.bytes(2)?)?,
        "party" => group(context, args, GroupLayout::Party, Bytes::new())?,
        "shallow-party" => group(context, args, GroupLayout::ShallowParty, Bytes::new())?,
        _ => return Ok(None),
    }))
}

struct NodeHandle {
    context: Context,
    path: String,
    data: Bytes,
    ttl: Option<Duration>,
    node: Option<Node>,
}

enum Node {
    Plain(PersistentNode),
    Ttl(TtlNode),
}

impl Handle for NodeHandle {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            let (zk, data) = (&self.context.client, self.data.clone());
            match (method, self.node.take()) {
                ("start", None) => {
                    self.node = Some(match self.ttl {
                        None => Node::Plain(PersistentNode::start(zk, &self.path, data).await?),
                        Some(ttl) => Node::Ttl(TtlNode::start(zk, &self.path, data, ttl).await?),
                    });
                    Ok(true.into())
                }
                ("set", Some(Node::Plain(node))) => {
                    node.set_data(args.bytes(0)?).await?;
                    self.node = Some(Node::Plain(node));
                    Ok(Value::Null)
                }
                ("close", Some(Node::Plain(node))) => {
                    node.close().await?;
                    Ok(Value::Null)
                }
                ("close", Some(Node::Ttl(node))) => {
                    node.close().await?;
                    Ok(Value::Null)
                }
                _ => Err(unknown_method(method)),
            }
        })
    }
}

fn group(
    context: &Context,
    args: &Args,
    layout: GroupLayout,
    payload: Bytes,
) -> Result<Box<dyn Handle>, BoxError> {
    let (path, id) = (args.text(0)?.to_owned(), args.text(1)?.to_owned());
    Ok(Box::new(Group { context: context.clone(), path, id, payload, layout, member: None, monitor: None }))
}

struct Group {
    context: Context,
    path: String,
    id: String,
    payload: Bytes,
    layout: GroupLayout,
    member: Option<GroupMember>,
    /// Observes the group while this peer is not a member.
    monitor: Option<GroupMonitor>,
}

impl Group {
    async fn members(&mut self) -> Result<Vec<Member>, BoxError> {
        if let Some(member) = &self.member {
            return Ok(member.members());
        }
        if self.monitor.is_none() {
            self.monitor = Some(GroupMonitor::start(&self.context.client, &self.path, self.layout).await?);
        }
        Ok(self.monitor.as_ref().map(GroupMonitor::members).unwrap_or_default())
    }

    async fn until(&mut self, names: &str) -> Result<(), BoxError> {
        let mut expected: Vec<_> = names.split(',').collect();
        expected.sort_unstable();
        loop {
            let members = self.members().await?;
            let mut ids: Vec<_> = members.iter().map(|member| member.id.as_str()).collect();
            ids.sort_unstable();
            if ids == expected {
                return Ok(());
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Handle for Group {
    fn call<'a>(&'a mut self, method: &'a str, args: &'a Args) -> CallFuture<'a> {
        Box::pin(async move {
            match method {
                "join" => {
                    let zk = &self.context.client;
                    let builder = GroupMember::builder(zk, &self.path, &self.id, self.payload.clone());
                    self.member = Some(builder.layout(self.layout).join().await?);
                }
                "members" => {
                    let members = self.members().await?.into_iter();
                    return Ok(if self.layout == GroupLayout::Curator {
                        let payloads = members.map(|member| (member.id, hex(&member.payload).into()));
                        payloads.collect::<Map<_, _>>().into()
                    } else {
                        members.map(|member| Value::from(member.id)).collect()
                    });
                }
                "until" => {
                    let seen = timeout(args.duration(1)?, self.until(args.text(0)?)).await;
                    return Ok(seen.ok().transpose()?.is_some().into());
                }
                "set" => {
                    self.member.as_ref().ok_or("no member")?.set_payload(args.bytes(0)?).await?;
                }
                "leave" => self.member.take().ok_or("no member")?.leave().await?,
                _ => return Err(unknown_method(method)),
            }
            Ok(Value::Null)
        })
    }
}
