import io.github.lockerd.Lockerd;

/** Prints what Lockerd.java does in the cases of TestPackageForJava. */
public class Checks {
    interface Step {
        void run() throws Exception;
    }

    static void printFailure(Step step) throws Exception {
        try {
            step.run();
        } catch (Lockerd.LockException e) {
            System.out.println(e.word);
        } catch (InterruptedException e) {
            System.out.println("withdrawn");
        }
    }

    public static void main(String[] args) throws Exception {
        try (var pool = Lockerd.acquire("a:\"fence\":", "--slots", "2", "--take", "2")) {
            System.out.println(pool.slots());
            printFailure(() -> Lockerd.acquire("a:\"fence\":", "--slots", "2", "--try"));
            Thread.currentThread().interrupt();
            printFailure(() -> Lockerd.acquire("a:\"fence\":", "--slots", "2"));
        }
        printFailure(() -> {
            try (var lock = Lockerd.acquire("a:\"fence\":", "--hold", "0.2")) {
                System.out.println(lock.lost().get());
                printFailure(() -> Lockerd.acquire("a:\"fence\":", "--try"));
            }
        });
        printFailure(() -> {
            try (var lock = Lockerd.acquire("b")) {
                ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly);
                System.out.println(lock.lost().get());
            }
        });
    }
}
