import io.github.lockerd.Lockerd;
import java.nio.file.Files;
import java.nio.file.Path;

/** Renames its working directory, so that its idle helper cannot return there. It starts in the folder 0 of its argument. */
public class Moves {
    public static void main(String[] args) throws Exception {
        Lockerd.acquire("a").close();
        ProcessHandle first = ProcessHandle.current().children().findAny().orElseThrow();
        while (!Files.isSameFile(Path.of("/proc/" + first.pid() + "/cwd"), Path.of("/"))) {
            Thread.sleep(10);
        }
        Files.move(Path.of(args[0], "0"), Path.of(args[0], "1"));
        try (var lock = Lockerd.acquire("a")) {
            for (int i = 0; i < 300 && first.isAlive(); i++) { // shorter than the rest of a helper
                Thread.sleep(10);
            }
            assert !first.isAlive();
        }
    }
}
