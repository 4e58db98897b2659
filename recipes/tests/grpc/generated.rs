//! The code that `zk generate` writes, as provider and as consumer. `tests/interop/dubbo-java/generated.py` runs such code against Java.

#[rustfmt::skip]
#[path = "../../../tests/vectors/java/catalog.rs"]
mod api;

use api::{AnyItem, Catalog, CatalogClient, CatalogResult, Gift, Item, Node, SoldOut};
use serde_json::json;
use zk_recipes::grpc::{
    JavaClient, JavaError, JavaException, JavaLink, JavaMap, JavaObject, JavaServer, JavaValue,
    RunningJavaServer,
};

use crate::harness::Fixture;

type Values = Option<JavaMap<String, JavaValue>>;

struct Shop;

fn gift(id: i64) -> AnyItem {
    Gift {
        id,
        price: Some("0.10".into()),
        wrapping: Some(vec![255].into()),
        created: Some(7),
        ..Gift::default()
    }
    .into()
}

impl Catalog for Shop {
    async fn echo(&self, values: Values) -> Result<Values, JavaException> {
        Ok(values)
    }

    async fn find_set(
        &self,
        ids: Option<Vec<Option<i64>>>,
    ) -> Result<Option<CatalogResult<Vec<Option<AnyItem>>>>, JavaException> {
        Ok(Some(CatalogResult { data: ids.map(|ids| ids.into_iter().map(|id| id.map(gift)).collect()) }))
    }

    async fn copy(&self, tree: Option<Node>) -> Result<Option<Node>, JavaException> {
        Ok(tree)
    }

    async fn reserve(&self, item: Option<AnyItem>, count: i32) -> Result<(), JavaException> {
        Err(SoldOut { message: item.map(|item| format!("{:?}", Some(item))), code: count }.into())
    }

    async fn find_long(&self, id: i64) -> Result<Option<AnyItem>, JavaException> {
        Ok(Some(Item { id, ..Item::default() }.into()))
    }
}

async fn serve(protocol: &str) -> (Fixture, RunningJavaServer, CatalogClient) {
    let fixture = Fixture::new().await;
    let server = JavaServer::new(&fixture.registry, "shop").listen(&format!("{protocol}://127.0.0.1:0"));
    let server = server.service(Shop.into_service("")).start().await.unwrap();
    let client = CatalogClient::connect(&fixture.registry, "").await.unwrap();
    (fixture, server, client)
}

#[tokio::test]
async fn subclasses_generics_and_exceptions_keep_their_types() {
    for protocol in ["dubbo", "tri"] {
        let (fixture, _server, client) = serve(protocol).await;
        let found = client.find_set(&vec![Some(1 << 40), None]).await.unwrap();
        assert_eq!(found.unwrap().data, Some(vec![Some(gift(1 << 40)), None]));
        assert!(matches!(client.find_long(5).await, Ok(Some(AnyItem::Item(Item { id: 5, count: 1, .. })))));
        let error = client.reserve(&gift(1), 409).await.unwrap_err();
        assert_eq!(
            error.thrown(),
            Some(SoldOut { message: Some(format!("{:?}", Some(gift(1)))), code: 409 })
        );
        assert_eq!(error.thrown::<Item>(), None);
        let error = client.reserve(None, 7).await.unwrap_err();
        assert_eq!(error.thrown(), Some(SoldOut { message: None, code: 7 }));

        // A gateway omits fields, which then have the values of Java's initializers.
        let gateway = JavaClient::subscribe(&fixture.registry, "shop.Catalog").await.unwrap().generic();
        let error = gateway.call::<()>("reserve", (json!({"id": 3}), 1)).await.unwrap_err().to_string();
        assert!(
            error.contains(r#"id: 3, type: Some("plain"), count: 1, tier: Some(Gold), tags: Some([])"#),
            "{error}"
        );
    }
}

#[tokio::test]
async fn every_kind_of_value_returns_as_it_was_sent() {
    let named = |class: &str, value| JavaValue::of(&JavaObject::new(class, value)).unwrap();
    let list = |class: &str| JavaValue::List { class: Some(class.into()), items: vec![1i64.into()] };
    let values = [
        JavaValue::Null,
        true.into(),
        1.into(),
        1i64.into(),
        1.0.into(),
        "1".into(),
        JavaValue::Utf16(vec![0xd83d]),
        JavaValue::Bytes(vec![1].into()),
        JavaValue::Date(1),
        JavaValue::BigDecimal("1.0".into()),
        list("java.util.HashSet"),
        list("[long"),
        JavaValue::Map { class: None, entries: vec![("class".into(), "shop.Catalog$Item".into())] },
        JavaValue::Object {
            class: "other.Unknown".into(),
            fields: vec![("me".into(), JavaValue::Ancestor(0))],
        },
        named("java.time.Instant", json!("2024-02-29T12:00:00Z")),
        named("java.sql.Timestamp", json!(1)),
    ];
    let sent =
        JavaMap::from_iter(values.into_iter().enumerate().map(|(index, value)| (index.to_string(), value)));
    for protocol in ["dubbo", "tri"] {
        let (_fixture, _server, client) = serve(protocol).await;
        let echoed = client.echo(&sent).await.unwrap().unwrap();
        assert!(
            echoed.iter().eq(sent.iter().skip(1)) && echoed.0[0] == (Some("0".into()), None),
            "{echoed:?}"
        );

        let typed = JavaMap::from_iter([("gift".to_owned(), JavaValue::of(&gift(1)).unwrap())]);
        let echoed = client.echo(&typed).await.unwrap().unwrap();
        let value = echoed.get("gift").unwrap();
        assert_eq!(
            (value.get("created"), value.to::<AnyItem>().unwrap()),
            (Some(&JavaValue::Date(7)), gift(1))
        );
    }
}

#[tokio::test]
async fn a_gateway_keeps_the_types_in_a_map_of_objects() {
    let (fixture, _server, _) = serve("dubbo").await;
    let gateway = JavaClient::subscribe(&fixture.registry, "shop.Catalog").await.unwrap().generic();
    let values = [1i64.into(), JavaValue::Date(1), JavaValue::BigDecimal("1.0".into())];
    let sent = JavaMap::from_iter(["long", "date", "decimal"].map(String::from).into_iter().zip(values));
    assert_eq!(gateway.call::<Values>("echo", (&sent,)).await.unwrap(), Some(sent));
}

#[tokio::test]
async fn a_deep_tree_returns_with_the_links_to_its_parents() {
    let node = |children| Node { parent: Some(JavaLink::Ancestor(1)), children };
    let tree = |levels| Node {
        parent: None,
        ..(0..levels).fold(node(None), |child, _| node(Some(vec![Some(child.into())])))
    };
    let (_fixture, _server, client) = serve("dubbo").await;
    assert_eq!(client.copy(&tree(60)).await.unwrap(), Some(tree(60)));
    let error = client.copy(&tree(300)).await.unwrap_err().to_string();
    assert!(error.contains("nested"), "{error}");
    // Dropping it would overflow the stack.
    let endless = std::mem::ManuallyDrop::new(tree(20_000));
    assert!(matches!(client.copy(&*endless).await, Err(JavaError::Request(why)) if why.contains("nested")));
    let dangling = client.copy(&node(None)).await;
    assert!(
        matches!(&dangling, Err(JavaError::Request(why)) if why.contains("Ancestor(1) points beyond")),
        "{dangling:?}"
    );
}
