package check;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** The line protocol of recipes/README.md. Commands run one at a time. */
public final class LinePeer {
    public static final ObjectMapper JSON = new ObjectMapper();

    public interface Handle {
        Object call(String method, List<String> arguments) throws Exception;
    }

    public interface Factory {
        Handle create(String kind, List<String> arguments) throws Exception;
    }

    public static void serve(Factory factory) throws Exception {
        PrintStream replies = System.out;
        System.setOut(System.err);
        replies.println("{\"ready\": 0}");
        Map<String, Handle> handles = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            List<String> words = Arrays.asList(line.split(" "));
            Map<String, Object> reply = new HashMap<>(Map.of("tag", Long.parseLong(words.get(0))));
            try {
                if (words.get(2).equals("new")) {
                    handles.put(words.get(1), factory.create(words.get(3), words.subList(4, words.size())));
                } else {
                    reply.put("ok", handles.get(words.get(1)).call(words.get(2), words.subList(3, words.size())));
                }
            } catch (Exception | LinkageError error) {
                error.printStackTrace();
                reply.put("error", error.toString());
            }
            replies.println(JSON.writeValueAsString(reply));
        }
        Runtime.getRuntime().halt(0);
    }
}
