import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.sql.Timestamp;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Date;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import shop.Orders;

/** Java's own calls for the cases of plain.py. */
final class PlainCases {
    static Object run(Orders orders, String name) throws Exception {
        try {
            return plain(call(orders, name));
        } catch (Exception error) {
            Map<String, Object> thrown = new HashMap<>(Map.of("exception", error.getClass().getName()));
            thrown.put("message", error.getMessage());
            return thrown;
        }
    }

    private static Object call(Orders orders, String name) throws Exception {
        switch (name) {
            case "void" -> orders.nothing();
            case "checked" -> orders.fail("checked", "no \"caf\u00e9\": 100%\nleft");
            case "unchecked" -> orders.fail("unchecked", "closed");
            case "no-message" -> orders.fail("unchecked", null);
            case "slow" -> orders.sleep(3000);
            default -> {
                return function(orders, name);
            }
        }
        return null;
    }

    private static Object function(Orders orders, String name) throws Exception {
        return switch (name) {
            case "int-overload" -> orders.add(1, 2);
            case "long-overload" -> orders.add(1L, 2L);
            case "string-overload" -> orders.add("1", null);
            case "array-overload" -> orders.add(new String[] {"a", null});
            case "null-text" -> orders.text(null);
            case "null-number" -> orders.number(null);
            case "null-object" -> orders.order(null);
            case "empty-object" -> orders.order(new Orders.Order());
            case "long-text" -> orders.text("\u00e9\ud83d\ude00".repeat(30_000));
            case "largest-long" -> orders.number(Long.MAX_VALUE);
            case "longs" -> orders.numbers(new ArrayList<>(List.of(1L, Long.MIN_VALUE, (1L << 53) + 1)));
            case "object" -> orders.order(order());
            case "record" -> orders.point(new Orders.Point(1, null, Orders.Tier.GOLD, new BigDecimal("0.10"),
                    new BigInteger("-18446744073709551617"), LocalDate.parse("2024-02-29")));
            case "future" -> orders.later("soon").get();
            case "references" -> orders.shared(item(new Orders.Item()));
            case "scalars" -> orders.scalars(true, (byte) -1, (short) 300, 'x', 0.5f, 0.1,
                    new BigInteger("-123456789012345678901234567890"), UUID.fromString("f81d4fae-7dec-11d0-a765-00a0c91e6bf6"));
            case "dates" -> orders.dates(new Date(1709208001123L), LocalDate.parse("2024-02-29"),
                    LocalDateTime.parse("2024-02-29T12:00:01.123456789"), Instant.parse("2024-02-29T12:00:01.123Z"),
                    OffsetDateTime.parse("2024-02-29T12:00:01+05:30"), new Timestamp(1709208000000L));
            default -> orders.collection(Integer.parseInt(name.replace("collection-", "")));
        };
    }

    private static <T extends Orders.Item> T item(T item) {
        item.id = 7;
        item.name = "tea";
        return item;
    }

    private static Orders.Order order() {
        Orders.Gift gift = item(new Orders.Gift());
        gift.note = "enjoy";
        Orders.Order order = new Orders.Order();
        order.id = (1L << 53) + 1;
        order.tier = Orders.Tier.GOLD;
        order.total = new BigDecimal("12345678901234567890.10");
        order.created = new Date(-1);
        order.items = new ArrayList<>(List.of(item(new Orders.Item()), gift));
        order.related = new HashMap<>(Map.of(1L, new ArrayList<>(List.of(2L))));
        order.signature = new byte[] {0, -1};
        return order;
    }

    /** The JSON that docs/reference/java.md promises for a value. */
    private static Object plain(Object value) throws Exception {
        if (value == null || value instanceof Boolean || (value instanceof Number && !(value instanceof BigDecimal || value instanceof BigInteger))) {
            return value;
        }
        if (value instanceof Date date) {
            return date.getTime();
        }
        if (value instanceof Enum<?> constant) {
            return Map.of("class", value.getClass().getName(), "name", constant.name());
        }
        List<Object> items = new ArrayList<>();
        if (value.getClass().isArray()) {
            for (int i = 0; i < Array.getLength(value); i++) {
                items.add(value instanceof byte[] bytes ? (Object) (bytes[i] & 0xff) : plain(Array.get(value, i)));
            }
            return items;
        }
        if (value instanceof Collection<?> collection) {
            for (Object item : collection) {
                items.add(plain(item));
            }
            return items;
        }
        Map<String, Object> entries = new HashMap<>();
        if (value instanceof Map<?, ?> map) {
            for (var entry : map.entrySet()) {
                entries.put(entry.getKey().toString(), plain(entry.getValue()));
            }
            return entries;
        }
        if (!value.getClass().getName().startsWith("shop.")) {
            return value.toString();
        }
        entries.put("class", value.getClass().getName());
        for (Field field : value instanceof Record ? value.getClass().getDeclaredFields() : value.getClass().getFields()) {
            field.setAccessible(true);
            entries.put(field.getName(), plain(field.get(value)));
        }
        return entries;
    }
}
