import io.github.lockerd.Lockerd;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.FutureTask;

/** The driver of the Java package. See driver.go. */
public class Pairs {
    static List<String> pairs(String name, long end) throws Exception {
        var times = new ArrayList<String>();
        for (long began = System.nanoTime(); began - end < 0; began = System.nanoTime()) {
            try (var lock = Lockerd.acquire(name)) {
                lock.status(0);
            }
            times.add(Long.toString((System.nanoTime() - began) / 1000));
        }
        return times;
    }

    public static void main(String[] args) throws Exception {
        for (var input = new Scanner(System.in); input.hasNextInt(); ) {
            int threads = input.nextInt();
            long end = System.nanoTime() + input.nextLong() * 1_000_000;
            var parts = new ArrayList<FutureTask<List<String>>>();
            for (int i = 0; i < threads; i++) {
                var name = "java-" + i;
                parts.add(new FutureTask<>(() -> pairs(name, end)));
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
