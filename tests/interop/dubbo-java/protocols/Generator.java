import com.google.common.collect.*;
import com.google.common.primitives.Primitives;
import com.google.common.reflect.TypeToken;
import java.lang.reflect.*;
import java.math.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;
import shop.Generated;

/** Generates a value of any type, and its Rust counterpart in the notation of recipe_peer's `java_values.rs`. */
final class Generator {
    record Pair(Object java, Object rust) {}

    private final Random random;
    private final Map<TypeToken<?>, Pair> earlier = new HashMap<>();

    Generator(Random random) {
        this.random = random;
        Comparison.FLOATS.clear();
    }

    @SafeVarargs
    private <T> T any(T... choices) {
        return choices[random.nextInt(choices.length)];
    }

    private static List<Object> list(Object... items) {
        return Arrays.asList(items);
    }

    /** Often next to a power of two, where the encoding changes. */
    private long integer(int bits) {
        return any(random.nextLong() >> random.nextInt(64), (any(1L, -1L) << any(random.nextInt(bits), bits - 1)) + random.nextInt(3) - 1);
    }

    private int length() {
        return random.nextInt(25) > 0 ? random.nextInt(35) : any(1024, 0x8000, 0x10000) + random.nextInt(4) - 2;
    }

    private String text() {
        return any("a", "\u00e9", "\u4e2d").repeat(length()) + any("", "\0", "\ud83d\ude00\ud83d\ude00", "\uffff", "class");
    }

    private LocalDateTime dateTime() {
        LocalDate date = any(LocalDate.MIN, LocalDate.MAX, LocalDate.of(9999, 12, 31), LocalDate.ofEpochDay(random.nextInt(30000)),
                LocalDate.ofEpochDay(random.nextInt() >> random.nextInt(20)));
        return date.atTime(any(LocalTime.MIN, LocalTime.MAX, LocalTime.ofNanoOfDay(random.nextLong(86_400_000_000_000L))));
    }

    private ZoneOffset offset() {
        return any(ZoneOffset.UTC, ZoneOffset.MIN, ZoneOffset.MAX, ZoneOffset.ofTotalSeconds(random.nextInt(-64800, 64800)));
    }

    private Object scalar(String type) {
        BigInteger big = new BigInteger(any(0, 32, 64, 1024, random.nextInt(200)), random).multiply(BigInteger.valueOf(any(1, -1)));
        long millis = any(integer(64), 60_000L * random.nextInt());
        ZoneId zone = any(offset(), ZoneId.of("Europe/Paris"), ZoneId.of("UTC"));
        return switch (type.replaceFirst("^java.(lang|math|time|util).", "")) {
            case "Boolean" -> random.nextBoolean();
            case "Byte" -> (byte) integer(8);
            case "Short" -> (short) integer(16);
            case "Integer" -> (int) integer(32);
            case "Long" -> integer(64);
            case "Character" -> any('\0', 'x', '\u00e9', '\uffff');
            case "Float" -> any(Float.NaN, Float.NEGATIVE_INFINITY, Float.MAX_VALUE, Float.MIN_VALUE, -0f, 0.1f, Float.intBitsToFloat(random.nextInt()));
            case "Double" -> any(Double.NaN, Double.POSITIVE_INFINITY, Double.MAX_VALUE, Double.MIN_VALUE, -0d, (double) integer(20),
                    0.001 * integer(33), Double.longBitsToDouble(random.nextLong()));
            case "String" -> text();
            case "BigInteger" -> big;
            case "BigDecimal" -> new BigDecimal(big, random.nextInt(-400, 400) >> random.nextInt(9));
            case "UUID" -> new UUID(integer(64), integer(64));
            case "java.net.URI" -> java.net.URI.create(any("", "https://example.com/\u00e9?a=%20"));
            case "Currency" -> Currency.getInstance(any("EUR", "CNY"));
            case "Locale" -> any(Locale.ROOT, Locale.CHINA, Locale.ENGLISH);
            case "Date" -> new Date(millis);
            case "java.sql.Date" -> new java.sql.Date(millis);
            case "java.sql.Time" -> new java.sql.Time(millis);
            case "java.sql.Timestamp" -> new java.sql.Timestamp(millis);
            case "LocalDate" -> dateTime().toLocalDate();
            case "LocalTime" -> dateTime().toLocalTime();
            case "LocalDateTime" -> dateTime();
            case "Instant" -> any(Instant.MIN, Instant.MAX, dateTime().toInstant(ZoneOffset.UTC), Instant.ofEpochMilli(millis));
            case "Duration" -> Duration.ofSeconds(integer(64), any(0, 999_999_999, random.nextInt(1_000_000_000)));
            case "OffsetDateTime" -> dateTime().atOffset(offset());
            case "OffsetTime" -> dateTime().toLocalTime().atOffset(offset());
            case "ZonedDateTime" -> dateTime().atZone(zone);
            case "Period" -> Period.of(any(0, (int) integer(32)), any(0, (int) integer(32)), any(0, (int) integer(32)));
            case "Year" -> Year.from(dateTime());
            case "YearMonth" -> YearMonth.from(dateTime());
            case "MonthDay" -> MonthDay.from(dateTime());
            case "ZoneId" -> zone;
            case "ZoneOffset" -> offset();
            default -> null;
        };
    }

    /** Sometimes null, or an earlier object, which Java sends as a reference. */
    Pair value(TypeToken<?> type, boolean mayBeNull) throws Exception {
        if (mayBeNull && !type.isPrimitive() && random.nextInt(12) == 0) {
            return new Pair(null, null);
        }
        if (!earlier.containsKey(type) || random.nextInt(5) > 0) {
            earlier.put(type, fresh(type));
        }
        return earlier.get(type);
    }

    private Pair fresh(TypeToken<?> type) throws Exception {
        Class<?> raw = type.getRawType();
        Object scalar = scalar(Primitives.wrap(raw).getName());
        if (scalar instanceof Float number && Float.isFinite(number) && number != 0) {
            Comparison.FLOATS.add(number);
        }
        if (scalar instanceof Date date) {
            return new Pair(date, list("Long", "" + date.getTime()));
        } else if (scalar != null) {
            return new Pair(scalar, Primitives.isWrapperType(scalar.getClass()) ? list(scalar.getClass().getSimpleName(), "" + scalar) : "" + scalar);
        } else if (raw.isEnum()) {
            Object constant = any(raw.getEnumConstants());
            return new Pair(constant, list("variant", "" + constant));
        } else if (raw == Object.class) {
            TypeToken<?> named = any(TypeToken.of(any(Generated.Gift.class, Generated.Color.class, BigDecimal.class, Date.class, int[].class)),
                    new TypeToken<Set<Long>>() {});
            TypeToken<?> chosen = any(named, new TypeToken<List<Object>>() {}, new TypeToken<Map<Long, byte[]>>() {},
                    TypeToken.of(any(Long.class, Integer.class, Double.class, Short.class)), TypeToken.of(any(String.class, Boolean.class, byte[].class)));
            Pair pair = fresh(chosen);
            return chosen == named ? new Pair(pair.java, list("typed", named.getType().getTypeName(), pair.rust)) : pair;
        } else if (raw == byte[].class) {
            byte[] bytes = new byte[length()];
            random.nextBytes(bytes);
            return new Pair(bytes, list("bytes", HexFormat.of().formatHex(bytes)));
        } else if (raw == char[].class) {
            String text = text();
            return new Pair(text.toCharArray(), text);
        } else if (Map.class.isAssignableFrom(raw)) {
            return map(type, raw);
        } else if (raw.isArray() || Collection.class.isAssignableFrom(raw)) {
            return collection(type, raw);
        }
        return object(raw == Generated.Item.class ? any(type, TypeToken.of(Generated.Gift.class)) : type, raw);
    }

    private Pair map(TypeToken<?> type, Class<?> raw) throws Exception {
        Map<Object, Object> map = raw == HashMap.class ? new HashMap<>() : raw == ConcurrentMap.class ? new ConcurrentHashMap<>()
                : SortedMap.class.isAssignableFrom(raw) ? new TreeMap<>() : new LinkedHashMap<>();
        List<Object> entries = new ArrayList<>();
        for (int i = random.nextInt(4); i > 0; i--) {
            Pair key = value(type.resolveType(Map.class.getTypeParameters()[0]), raw == Map.class);
            Pair value = value(type.resolveType(Map.class.getTypeParameters()[1]), raw != ConcurrentMap.class && raw != ImmutableMap.class);
            if (!map.containsKey(key.java)) {
                map.put(key.java, value.java);
                entries.add(list(key.rust, value.rust));
            }
        }
        return new Pair(raw == ImmutableMap.class ? ImmutableMap.copyOf(map) : map, list("map", entries));
    }

    @SuppressWarnings({"unchecked", "rawtypes"})
    private Pair collection(TypeToken<?> type, Class<?> raw) throws Exception {
        String name = raw.getSimpleName();
        Collection items = switch (name) {
            case "Set", "LinkedHashSet", "ImmutableSet" -> new LinkedHashSet<>();
            case "HashSet" -> new HashSet<>();
            case "SortedSet", "TreeSet" -> new TreeSet<>();
            case "EnumSet" -> EnumSet.noneOf(Generated.Color.class);
            case "Deque", "LinkedList" -> new LinkedList<>();
            case "Page" -> new Generated.Page<>();
            default -> new ArrayList<>();
        };
        TypeToken<?> element = raw.isArray() ? type.getComponentType() : type.resolveType(Collection.class.getTypeParameters()[0]);
        List<Object> rust = new ArrayList<>();
        for (int i = any(0, 1, 2, 2, 3, 8); i > 0; i--) {
            Pair item = value(element, !name.matches("(Sorted|Tree|Enum|Immutable).*"));
            if (items.add(item.java)) {
                rust.add(item.rust);
            }
        }
        Object java = raw == ImmutableList.class ? ImmutableList.copyOf(items) : raw == ImmutableSet.class ? ImmutableSet.copyOf(items) : items;
        if (raw.isArray()) {
            java = Array.newInstance(raw.getComponentType(), items.size());
            for (int i = 0; i < items.size(); i++) {
                Array.set(java, i, ((List) items).get(i));
            }
        }
        return new Pair(java, list("seq", rust));
    }

    private Pair object(TypeToken<?> type, Class<?> declared) throws Exception {
        Class<?> raw = type.getRawType();
        Map<String, Object> rust = new LinkedHashMap<>(raw == declared ? Map.of() : Map.of("class", raw.getName()));
        Object java = raw.isRecord() ? null : raw.getConstructor().newInstance();
        List<Object> components = new ArrayList<>();
        for (Field field : Comparison.fields(raw)) {
            Pair value = value(type.resolveType(field.getGenericType()), true);
            rust.put(field.getName(), value.rust);
            components.add(value.java);
            if (java != null) {
                field.set(java, value.java);
            }
        }
        return new Pair(java != null ? java : raw.getConstructors()[0].newInstance(components.toArray()), list("struct", rust));
    }
}
