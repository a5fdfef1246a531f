import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HexFormat;
import org.apache.kafka.common.message.ApiMessageType;
import org.apache.kafka.common.protocol.Message;

/**
 * Apache Kafka's own codec as a line oracle: one JSON case per line on stdin, one JSON answer per line on
 * stdout, in order.
 *
 * <pre>
 * {"op":"list"}                                                        all API keys, all schemas
 * {"op":"encode","key":3,"type":"request","version":12,"json":{...}}   -> {"hex":...}
 * {"op":"decode","key":3,"type":"request","version":12,"hex":"..."}    -> {"json":...,"left":0}
 * {"op":"roundtrip", ... "hex" or "json"}                              -> {"json":...,"hex":...,"same":true}
 * {"op":"random","key":3,"type":"request","version":12,"seed":7}       -> {"json":...,"hex":...}
 * {"op":"records","hex":"..."}                                         -> {"batches":[...],"left":0}
 * {"op":"build-records","magic":1,"compression":"lz4","records":[...]} -> {"hex":...,"batches":[...]}
 * </pre>
 * In place of key and type, "name" reaches every schema: "OffsetCommitValue", "PartitionRecord", ...
 * encode, random and decode take "header":{...} or true, for what stands before the message on the wire or in a log.
 * "id" comes back as it was. What goes wrong comes back as {"error":...}; the process goes on.
 */
public final class CodecOracle {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final JsonNodeFactory NODES = JsonNodeFactory.instance;

    public static void main(String[] args) throws IOException {
        Codec.all(); // what is wrong with the jars shall end the process here
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8), 1 << 16);
        PrintStream out = new PrintStream(System.out, false, StandardCharsets.UTF_8);
        for (String line; (line = in.readLine()) != null; ) {
            if (line.isBlank()) continue;
            out.println(JSON.writeValueAsString(answer(line)));
            if (!in.ready()) out.flush(); // in one go while more cases wait
        }
        out.flush();
    }

    private static ObjectNode answer(String line) {
        JsonNode id = null;
        ObjectNode answer;
        try {
            JsonNode question = JSON.readTree(line);
            id = question.get("id");
            answer = answer(question);
        } catch (Exception | Error e) {
            answer = NODES.objectNode().put("error", e.getClass().getSimpleName() + ": " + e.getMessage());
        }
        if (id != null) answer.set("id", id);
        return answer;
    }

    private static ObjectNode answer(JsonNode q) {
        String op = q.path("op").asText();
        switch (op) {
            case "list":
                return list();
            case "records":
                return RecordBatches.describe(hex(q.path("hex")));
            case "build-records":
                return described(RecordBatches.build(q));
            default:
        }
        byte[] bytes = q.has("hex") ? hex(q.get("hex")) : new byte[0];
        boolean headed = q.path("header").asBoolean() || q.path("header").isObject();
        if (headed && op.equals("decode")) Header.identify((ObjectNode) q, bytes);
        Codec codec = q.has("name") ? Codec.named(q.get("name").asText())
            : Codec.ofApi(q.path("key").asInt(-1), q.path("type").asText());
        if (!q.has("version")) throw new IllegalArgumentException("no version");
        short version = (short) q.get("version").asInt();
        String before = headed ? hex(Header.of(codec, version).encode(q.get("header"))) : "";
        ObjectNode answer = NODES.objectNode();
        switch (op) {
            case "encode":
                return answer.put("hex", before + hex(codec.encode(codec.fromJson(q.path("json"), version), version)));
            case "decode": {
                ByteBuffer buffer = ByteBuffer.wrap(bytes);
                if (headed) {
                    answer.put("name", codec.name).put("version", version);
                    answer.set("header", Header.of(codec, version).decode(buffer));
                }
                answer.set("json", codec.toJson(codec.decode(buffer, version), version));
                return answer.put("left", buffer.remaining());
            }
            case "roundtrip": {
                byte[] first = q.has("json") ? codec.encode(codec.fromJson(q.get("json"), version), version) : bytes;
                JsonNode json = codec.toJson(codec.decode(ByteBuffer.wrap(first), version), version);
                byte[] second = codec.encode(codec.fromJson(json, version), version);
                answer.set("json", json);
                return answer.put("hex", hex(second)).put("same", Arrays.equals(first, second));
            }
            case "random": {
                Message message = codec.fromJson(RandomMessage.json(codec, version, q.path("seed").asLong()), version);
                answer.set("json", codec.toJson(message, version));
                return answer.put("hex", before + hex(codec.encode(message, version)));
            }
            default:
                throw new IllegalArgumentException("no op is named \"" + op + "\"");
        }
    }

    private static ObjectNode list() {
        ObjectNode answer = NODES.objectNode().put("kafka", Codec.kafkaVersion());
        ArrayNode apis = answer.putArray("apis");
        for (ApiMessageType api : ApiMessageType.values()) {
            ObjectNode json = apis.addObject()
                .put("key", api.apiKey())
                .put("name", api.name)
                .put("lowest", api.lowestSupportedVersion())
                .put("highest", api.highestSupportedVersion(true))
                .put("highestStable", api.highestSupportedVersion(false))
                .put("latestVersionUnstable", api.latestVersionUnstable());
            ArrayNode listeners = json.putArray("listeners");
            api.listeners().forEach(l -> listeners.add(l.name().toLowerCase()));
            ArrayNode versions = json.putArray("versions");
            for (short v = api.lowestSupportedVersion(); v <= api.highestSupportedVersion(true); v++) {
                versions.addObject().put("version", v).put("requestHeader", api.requestHeaderVersion(v))
                    .put("responseHeader", api.responseHeaderVersion(v));
            }
        }
        ArrayNode schemas = answer.putArray("schemas");
        for (Codec codec : Codec.all()) {
            ObjectNode json = schemas.addObject().put("name", codec.name).put("type", codec.type)
                .put("versions", codec.valid.toString()).put("flexibleVersions", codec.flexible.toString())
                .put("jar", codec.jar);
            if (codec.definition.has("apiKey")) json.set("apiKey", codec.definition.get("apiKey"));
        }
        return answer;
    }

    private static ObjectNode described(byte[] records) {
        return RecordBatches.describe(records).put("hex", hex(records));
    }

    private static byte[] hex(JsonNode text) {
        return HexFormat.of().parseHex(text.asText());
    }

    private static String hex(byte[] bytes) {
        return HexFormat.of().formatHex(bytes);
    }
}
