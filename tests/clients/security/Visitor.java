// Kafka's own client as a program for test_ways_in.py.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Scanner;
import java.util.Set;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Visitor {
    static final String SECURITY = "org.apache.kafka.common.security.";

    public static void main(String[] arguments) {
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String[] words = lines.nextLine().split(" ");
            try {
                Properties config = tls(words[0], words[1], words[2]);
                if (!words[3].equals("-")) addLogin(config, words[3], words[4]);
                System.out.println(visit(config, words[5], words[6]) + "\nok");
            } catch (Exception error) {
                String told = "error";
                for (Throwable cause = error; cause != null; cause = cause.getCause()) told += " " + cause;
                System.out.println(told.replace('\n', ' '));
            }
        }
    }

    static Properties tls(String address, String authority, String certificate) {
        Properties config = new Properties();
        config.put("bootstrap.servers", address);
        config.put("security.protocol", "SSL");
        config.put("ssl.truststore.type", "PEM");
        config.put("ssl.truststore.location", authority);
        if (!certificate.equals("-")) {
            config.put("ssl.keystore.type", "PEM");
            config.put("ssl.keystore.location", certificate);
        }
        return config;
    }

    static void addLogin(Properties config, String mechanism, String secret) {
        config.put("security.protocol", "SASL_SSL");
        config.put("sasl.mechanism", mechanism);
        if (!mechanism.equals("OAUTHBEARER")) {
            String module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            config.put("sasl.jaas.config", SECURITY + module + " required username=alice password=" + secret + ";");
            return;
        }
        // The library keeps a login for each different text of this setting.
        config.put("sasl.jaas.config", SECURITY + "oauthbearer.OAuthBearerLoginModule required token=\"" + secret + "\";");
        config.put("sasl.login.callback.handler.class", Tokens.class);
    }

    record Token(String value, Set<String> scope, long lifetimeMs, String principalName, Long startTimeMs)
            implements OAuthBearerToken {}

    /** Hands a token over without a look at it, so that the broker is the one to refuse it. */
    public static class Tokens implements AuthenticateCallbackHandler {
        String token;

        public void configure(Map<String, ?> config, String mechanism, List<AppConfigurationEntry> entries) {
            token = (String) entries.get(0).getOptions().get("token");
        }

        public void handle(Callback[] asked) throws UnsupportedCallbackException {
            if (!(asked[0] instanceof OAuthBearerTokenCallback callback)) throw new UnsupportedCallbackException(asked[0]);
            long now = System.currentTimeMillis();
            callback.token(new Token(token, Set.of(), now + 600_000, "alice", now));
        }

        public void close() {}
    }

    static String visit(Properties config, String topic, String value) throws Exception {
        long offset;
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            offset = producer.send(new ProducerRecord<>(topic, 0, null, value)).get().offset();
        }
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            TopicPartition partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, offset);
            return consumer.poll(Duration.ofSeconds(60)).iterator().next().value();
        }
    }
}
