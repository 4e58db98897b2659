import com.alibaba.com.caucho.hessian.io.Hessian2Input;
import com.alibaba.com.caucho.hessian.io.Hessian2Output;
import java.io.*;
import java.util.Optional;

/** Stands in for a call that Java's consumer cannot make, to tell what the provider's Hessian does to a value whoever sends it. */
final class RoundTrip {
    /** Shorter lists have a compact form. Before 3.3, Hessian ignores the class in it, so that a Deque, for one, becomes an ArrayList. */
    private static final int LONG_LIST = 8;

    static Object of(Object value, Class<?> type) throws IOException {
        return new Hessian2Input(new ByteArrayInputStream(encode(value))).readObject(type);
    }

    /** Why Hessian cannot carry the value, if it cannot. */
    static Optional<String> error(Object value, Class<?> type) {
        try {
            of(value, type);
            return Optional.empty();
        } catch (IOException | RuntimeException error) {
            return Optional.of(error.toString());
        }
    }

    private static byte[] encode(Object value) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        Hessian2Output output = new Hessian2Output(bytes) {
            @Override
            public boolean writeListBegin(int length, String name) throws IOException {
                if (name == null || length < 0) {
                    return super.writeListBegin(length, name);
                }
                // The header of a long list ends with its length, here in one byte, which the true length replaces.
                boolean needsEnd = super.writeListBegin(LONG_LIST, name);
                flush();
                byte[] written = bytes.toByteArray();
                bytes.reset();
                bytes.write(written, 0, written.length - 1);
                writeInt(length);
                return needsEnd;
            }
        };
        output.writeObject(value);
        output.flush();
        return bytes.toByteArray();
    }
}
