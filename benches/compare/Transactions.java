import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The load `transactions` of load.c, by Java's producer with its defaults. Each line of the input is one load:
 *
 * <pre>BOOTSTRAP TOPIC PARTITIONS CLIENTS SECONDS SIZE RECORDS</pre>
 *
 * The answer is the line "begin", a JSON object, and the line "closed". A failure ends the process.
 */
public class Transactions {
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    private final String bootstrap, topic;
    private final int partitions, clients, seconds, records;
    private final byte[] value;

    private Transactions(String[] words) {
        bootstrap = words[0];
        topic = words[1];
        partitions = Integer.parseInt(words[2]);
        clients = Integer.parseInt(words[3]);
        seconds = Integer.parseInt(words[4]);
        value = new byte[Integer.parseInt(words[5])];
        records = Integer.parseInt(words[6]);
        new Random(0).nextBytes(value);
    }

    public static void main(String[] arguments) {
        try (var input = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line; (line = input.readLine()) != null; ) new Transactions(line.split(" ")).runLoad();
        } catch (Throwable failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private void runLoad() throws Exception {
        var producers = forEachClient(this::connectedProducer);
        System.out.println("begin");
        // The reader of that line takes the brokers' processor time, and must not have to compete with the load.
        Thread.sleep(50);
        long start = System.nanoTime(), end = start + seconds * 1_000_000_000L;
        var byClient = forEachClient(client -> commitUntil(end, producers.get(client), client));
        double elapsed = (System.nanoTime() - start) / 1e9;
        var latencies = byClient.stream().flatMap(List::stream).toList();
        System.out.println("{\"records\": " + latencies.size() + ", \"seconds\": " + elapsed + ", \"latencies_ns\": " + latencies + "}");
        producers.forEach(KafkaProducer::close);
        System.out.println("closed");
    }

    private <T> List<T> forEachClient(IntFunction<T> work) throws Exception {
        var tasks = IntStream.range(0, clients).<Callable<T>>mapToObj(client -> () -> work.apply(client)).toList();
        var results = new ArrayList<T>();
        for (var done : THREADS.invokeAll(tasks)) results.add(done.get());
        return results;
    }

    private KafkaProducer<byte[], byte[]> connectedProducer(int client) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "transactional.id", topic + "-" + client);
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        commitOne(producer, client);
        return producer;
    }

    private List<Long> commitUntil(long end, KafkaProducer<byte[], byte[]> producer, int client) {
        var latencies = new ArrayList<Long>();
        for (long begun; (begun = System.nanoTime()) < end; ) {
            commitOne(producer, client);
            latencies.add(System.nanoTime() - begun);
        }
        return latencies;
    }

    private void commitOne(KafkaProducer<byte[], byte[]> producer, int client) {
        producer.beginTransaction();
        for (int n = 0; n < records; n++) producer.send(new ProducerRecord<>(topic, (client + n) % partitions, null, value));
        producer.commitTransaction();
    }
}
