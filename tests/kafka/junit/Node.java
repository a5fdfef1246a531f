import java.io.IOException;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

import org.apache.kafka.common.utils.Utils;

/** One node: its settings and its folder, and a process of the binary `klamm.bin` while it runs. */
final class Node {
    private static final InetAddress LOOPBACK = InetAddress.getLoopbackAddress();
    private static final int LOG_LINES_SHOWN = 30;

    /** Runners that work side by side share out these ports, which lie below those of outgoing connections. */
    private static final int PORTS_FROM = 20_000, PORTS = 12_000;
    private static final int JOB = Integer.getInteger("klamm.job"), JOBS = Integer.getInteger("klamm.jobs");
    private static int portsTried = ThreadLocalRandom.current().nextInt(PORTS);

    final int id;
    final int port = freePort();
    final int controllerPort = freePort();
    final Path folder;
    final Properties settings = new Properties();
    private volatile Process process;

    Node(int id) throws IOException {
        this.id = id;
        folder = Files.createTempDirectory("node-" + id + "-");
    }

    private static synchronized int freePort() throws IOException {
        for (int tries = 0; tries < PORTS / JOBS; tries++) {
            int port = PORTS_FROM + portsTried++ % (PORTS / JOBS) * JOBS + JOB;
            try (ServerSocket socket = new ServerSocket(port, 1, LOOPBACK)) {
                return port;
            } catch (IOException taken) {
                // The next one may be free.
            }
        }
        throw new IOException("no port is free");
    }

    void start() throws IOException {
        Path file = folder.resolve("server.properties");
        try (OutputStream out = Files.newOutputStream(file)) {
            settings.store(out, null);
        }
        process = new ProcessBuilder(System.getProperty("klamm.bin"), file.toString()).redirectErrorStream(true)
            .redirectOutput(ProcessBuilder.Redirect.appendTo(folder.resolve("log").toFile())).start();
    }

    boolean isRunning() {
        return process != null && process.isAlive();
    }

    boolean listens() {
        if (!isRunning()) throw new AssertionError("node " + id + " has ended");
        try (Socket socket = new Socket(LOOPBACK, port)) {
            return true;
        } catch (IOException refused) {
            return false;
        }
    }

    /** Lets the node hand over its partitions, unless that takes too long. */
    void stop() throws InterruptedException {
        process.destroy();
        if (!process.waitFor(20, TimeUnit.SECONDS)) kill();
    }

    void kill() {
        if (process != null) process.destroyForcibly().onExit().join();
    }

    void remove(boolean showsLog) throws IOException {
        if (showsLog && process != null) {
            List<String> lines = new String(Files.readAllBytes(folder.resolve("log"))).lines().toList();
            lines.stream().skip(Math.max(0, lines.size() - LOG_LINES_SHOWN))
                .forEach(line -> System.err.println("node " + id + ": " + line));
        }
        Utils.delete(folder.toFile());
    }
}
