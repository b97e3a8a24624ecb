import io.github.lockerd.Lockerd;
import java.io.FileWriter;
import java.io.PrintWriter;
import java.nio.file.Files;
import java.nio.file.Path;

/** Is to Lockerd.java what holder.py is to the Python client. See inExample in whathappens_test.go for its files. */
public class Holder {
    public static void main(String[] args) throws Exception {
        try (var lock = Lockerd.acquire(System.getenv("LOCK"));
                var judge = System.in;
                var journal = new PrintWriter(new FileWriter("../journal", true), true)) {
            lock.lost().thenRun(() -> System.out.println("told of the loss"));
            Files.writeString(Path.of("worker1"), ProcessHandle.current().pid() + "\n");
            for (int left = 10; left > 0 && !Files.exists(Path.of("finish")); left -= lock.lost().isDone() ? 1 : 0) {
                journal.println("first step");
                Thread.sleep(100);
            }
        }
    }
}
