import io.github.lockerd.Lockerd;
import java.util.concurrent.FutureTask;

/** Takes locks under a drain: inside a hold, in another thread, and after the hold. */
public class Nested {
    public static void main(String[] args) throws Exception {
        try (var job = Lockerd.acquire("job")) {
            new ProcessBuilder("sh", "stop.sh").inheritIO().start().waitFor();
            try (var step = Lockerd.tryAcquire("nested").orElseThrow()) {
                System.out.println("nested");
            }
            var beside = new FutureTask<>(() -> {
                Lockerd.tryAcquire("beside").orElseThrow().close();
                return "beside";
            });
            new Thread(beside).start();
            System.out.println(beside.get());
        }
        System.out.println(Lockerd.tryAcquire("after", "--quiet").isEmpty() ? "outside" : "granted");
    }
}
