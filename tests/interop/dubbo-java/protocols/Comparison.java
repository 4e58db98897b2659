import com.fasterxml.jackson.databind.JsonNode;
import com.google.common.collect.Lists;
import java.lang.reflect.*;
import java.time.*;
import java.util.*;

/** Compares what the provider and the two consumers have received. */
final class Comparison {
    /** The floats of the current case. One can arrive as a Double, whose further digits depend on the sender's JDK. */
    static final Set<Float> FLOATS = new HashSet<>();

    static List<Field> fields(Class<?> type) {
        List<Field> fields = new ArrayList<>();
        for (; type != null; type = type.getSuperclass()) {
            fields.addAll(List.of(type.getDeclaredFields()));
        }
        fields.forEach(field -> field.setAccessible(true));
        return fields;
    }

    /** The elements, or the entries and fields as pairs. Null for any other value. */
    private static List<Object> parts(Object value) throws Exception {
        List<Object> parts = new ArrayList<>();
        if (value instanceof Map<?, ?> map) {
            map.forEach((key, item) -> parts.add(Arrays.asList(key, item)));
        } else if (value instanceof Collection<?> items) {
            parts.addAll(items);
        } else if (value.getClass().isArray()) {
            for (int i = 0; i < Array.getLength(value); i++) {
                parts.add(value instanceof byte[] bytes ? (Object) (bytes[i] & 0xff) : Array.get(value, i));
            }
        } else if (value instanceof Enum<?> constant) {
            return List.of(List.of("class", constant.getDeclaringClass().getName()), List.of("name", constant.name()));
        } else if (value.getClass().getName().startsWith("shop.")) {
            parts.add(List.of("class", value.getClass().getName()));
            for (Field field : fields(value.getClass())) {
                parts.add(Arrays.asList(field.getName(), field.get(value)));
            }
        } else {
            return null;
        }
        return parts;
    }

    private static boolean isHashed(Object value) {
        return value.getClass().getSimpleName().matches("(Concurrent)?Hash(Map|Set)");
    }

    /** Equal for equal values of the same classes. */
    static String dump(Object value) throws Exception {
        if (value == null) {
            return "null";
        } else if (value instanceof Double number && FLOATS.contains(number.floatValue())) {
            return "Double " + number.floatValue();
        } else if (value instanceof char[] chars) {
            return "char[] " + new String(chars);
        }
        List<Object> parts = parts(value);
        if (parts == null) {
            return value.getClass().getSimpleName() + " " + (value instanceof Date date ? date.getTime() : value);
        }
        List<String> dumps = new ArrayList<>();
        for (Object part : parts) {
            dumps.add(dump(part));
        }
        if (isHashed(value)) {
            Collections.sort(dumps);
        }
        return value.getClass().getName() + dumps;
    }

    /** Like `dump`, without the distinctions that Hessian lacks. */
    static String widened(Object value) throws Exception {
        return dump(value).replaceAll("(Character|char\\[]) ", "String ").replaceAll("(Byte|Short) ", "Integer ").replace("Float ", "Double ").replaceAll("-0\\.0\\b", "0.0");
    }

    /** Whether Rust has received what the manual promises for a value. */
    static boolean matches(Object java, JsonNode rust) throws Exception {
        if (java == null || rust.isNull()) {
            return java == null && rust.isNull();
        } else if (java instanceof char[] chars) {
            return matches(new String(chars), rust);
        }
        List<Object> parts = parts(java);
        if (parts == null) {
            return matchesScalar(java, rust);
        }
        boolean isSequence = java instanceof Collection || java.getClass().isArray();
        boolean isOrdered = (isSequence || java instanceof Map) && !isHashed(java);
        JsonNode array = isSequence ? rust : rust.path("map");
        List<JsonNode> left = Lists.newLinkedList(array);
        nextPart:
        for (Object part : parts) {
            for (int i = 0; i < left.size() && (i == 0 || !isOrdered); i++) {
                if (matches(part, left.get(i))) {
                    left.remove(i);
                    continue nextPart;
                }
            }
            return false;
        }
        return array.isArray() && left.isEmpty();
    }

    private static boolean matchesScalar(Object java, JsonNode rust) throws Exception {
        if (java instanceof Float || java instanceof Double) {
            double number = Double.longBitsToDouble(rust.path("bits").asLong());
            return rust.has("bits") && (dump(java).equals(dump(number)) || java.equals((float) number));
        } else if (java instanceof Date date) {
            return matchesScalar(date.getTime(), rust);
        } else if (java instanceof Long || java instanceof Integer || java instanceof Short || java instanceof Byte || java instanceof Boolean) {
            return rust.toString().equals(java.toString());
        } else if (!rust.isTextual() || rust.asText().equals(java.toString())) {
            return rust.isTextual();
        } else if (java instanceof Duration && rust.asText().startsWith("-")) {
            // Java would overflow in negating the least duration.
            return java.equals(Duration.parse(rust.asText().substring(1).replaceAll("[0-9.]+", "-$0")));
        } else if (java instanceof ZoneId) {
            return java.equals(ZoneId.of(rust.asText()));
        }
        try {
            return java.equals(java.getClass().getMethod("parse", CharSequence.class).invoke(null, rust.asText()));
        } catch (ReflectiveOperationException notATime) {
            return false;
        }
    }
}
