import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/** The Java row of the table; continuing_test.go says what it prints. */
class Chain {
    static final long ROUNDS = 5_000_000;

    public static void main(String[] args) throws Exception {
        ExecutorService pool = Executors.newSingleThreadExecutor();
        Future<String> result = pool.submit(Chain::compute);
        pool.shutdown();
        System.out.println("result " + (pool.awaitTermination(1, TimeUnit.DAYS) ? result.get() : "0 0"));
    }

    static String compute() throws Exception {
        long value = 1, step = 0;
        while (!Files.exists(Path.of("end"))) {
            for (int i = 0; i < ROUNDS; i++) value = value * 48271 % 2147483647;
            String host = Files.readAllLines(Path.of("/proc/sys/kernel/hostname")).get(0);
            Files.writeString(Path.of("java.steps"), ++step + " " + host + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        }
        return step * ROUNDS + " " + value;
    }
}
