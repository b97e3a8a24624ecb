import io.github.lockerd.Lockerd;
import java.lang.ref.WeakReference;
import java.nio.file.Files;
import java.nio.file.Path;

/** Checks the client in a long-lived service. The lockersh in PATH fails while the file "trouble" exists. */
public class Service {
    static WeakReference<Lockerd> closedHold() throws Exception {
        try (var lock = Lockerd.acquire("closed")) {
            return new WeakReference<>(lock);
        }
    }

    static String failure(AutoCloseable work) throws Exception {
        try {
            work.close();
        } catch (Lockerd.LockException e) {
            return e.getMessage();
        }
        throw new AssertionError("no exception");
    }

    public static void main(String[] args) throws Exception {
        for (var hold = closedHold(); hold.get() != null; Thread.sleep(50)) {
            System.gc();
        }

        var lock = Lockerd.acquire("db");
        Path trouble = Files.createFile(Path.of("trouble"));
        ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly);
        lock.lost().join();
        failure(lock);
        Files.delete(trouble);
        int status = new ProcessBuilder("lockersh", "--lock", "db", "--timeout", "40", "--quiet", "true").start().waitFor();
        assert status == 0 : "the closed hold stays";

        String message = failure(() -> Lockerd.acquire("db", "--tiemout", "5"));
        assert message.contains("tiemout") : message;
    }
}
