import io.github.lockerd.Lockerd;
import java.nio.file.Files;
import java.nio.file.Path;

/** Holds, borrows, waits and keeps taking locks, until TestKillsOfAProgramAndItsHelper kills it or its helper. */
public class Victim {
    interface Step {
        void run() throws Exception;
    }

    static void start(String what, Step step) {
        new Thread(() -> {
            try {
                step.run();
            } catch (Exception e) {
                System.out.println(what + " " + (e instanceof Lockerd.LockException failure ? failure.word : e));
            }
        }).start();
    }

    static void work(String name) throws Exception {
        try (var outer = Lockerd.acquire(name + ".taken", "--name", name, "--take", "1"); var inner = Lockerd.acquire(name, "--reentrant")) {
            inner.lost().thenRun(() -> System.out.println("lost"));
            start("denied", () -> Lockerd.acquire(name + ".taken"));
            for (int i = 0; i < 4; i++) {
                String lock = name + "." + i;
                start("stopped", () -> {
                    while (true) {
                        Lockerd.acquire(lock).close();
                    }
                });
            }
            System.out.println("pid " + ProcessHandle.current().pid());
            while (!Files.exists(Path.of(name + ".finish"))) {
                Thread.sleep(50);
            }
        }
    }

    public static void main(String[] args) throws Exception {
        start("closed", () -> work(args[0]));
        Thread.sleep(180_000);
    }
}
