import io.github.lockerd.Lockerd;
import java.nio.file.Files;
import java.nio.file.Path;

/** Tries the lock whose name is in the file "name". */
public class Name {
    public static void main(String[] args) throws Exception {
        try (var lock = Lockerd.tryAcquire(Files.readString(Path.of("name"))).orElse(null)) {
            System.out.println(lock == null ? "busy" : "granted");
        }
    }
}
