import io.github.lockerd.Lockerd;
import java.util.concurrent.FutureTask;

/** Takes locks under a drain: inside a hold, and in another thread. */
public class Nested {
    public static void main(String[] args) throws Exception {
        try (var job = Lockerd.acquire("job")) {
            new ProcessBuilder("sh", "stop.sh").inheritIO().start().waitFor();
            try (var step = Lockerd.tryAcquire("nested").orElseThrow()) {
                System.out.println("nested");
            }
            var beside = new FutureTask<>(() -> Lockerd.tryAcquire("beside", "--quiet").isEmpty());
            new Thread(beside).start();
            System.out.println(beside.get() ? "outside" : "granted");
        }
    }
}
