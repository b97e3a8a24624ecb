import io.github.lockerd.Lockerd;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.FutureTask;

/** The driver of the Java package. See driver.go. */
public class Pairs {
    /** Takes and releases one lock. */
    interface Pair {
        void run(String name) throws Exception;
    }

    static List<String> pairs(Pair pair, String name, long end) throws Exception {
        var times = new ArrayList<String>();
        for (long began = System.nanoTime(); began - end < 0; began = System.nanoTime()) {
            pair.run(name);
            times.add(Long.toString((System.nanoTime() - began) / 1000));
        }
        return times;
    }

    /** Makes one call of a burst, and returns its time. */
    static List<String> inBurst(long began) throws Exception {
        try (var lock = Lockerd.acquire("java-pool", "--slots", "50")) {
            lock.status(0);
        }
        return List.of(Long.toString((System.nanoTime() - began) / 1000));
    }

    public static void main(String[] args) throws Exception {
        drive(name -> {
            try (var lock = Lockerd.acquire(name)) {
                lock.status(0);
            }
        });
    }

    static void drive(Pair pair) throws Exception {
        for (var input = new Scanner(System.in); input.hasNextInt(); ) {
            int threads = input.nextInt();
            long length = input.nextLong() * 1_000_000;
            long end = System.nanoTime() + length;
            var parts = new ArrayList<FutureTask<List<String>>>();
            for (int i = 0; i < threads; i++) {
                var name = "java-" + i;
                parts.add(new FutureTask<>(() -> length == 0 ? inBurst(end) : pairs(pair, name, end)));
                new Thread(parts.get(i)).start();
            }
            var times = new ArrayList<String>();
            for (var part : parts) {
                times.addAll(part.get());
            }
            System.out.println(String.join(" ", times));
        }
    }
}
