import io.github.lockerd.Lockerd;
import java.time.Duration;

/** Makes timed tries while its own threads hold locks. It needs java -ea. The arguments are options. */
public class Tries {
    static boolean gets(String name, String... options) throws Exception {
        while (true) {
            try (var lock = Lockerd.tryAcquire(name, Duration.ofMillis(1), options).orElse(null)) {
                return lock != null;
            } catch (Lockerd.LockException e) { // on a busy machine, the server may need more than its second
                if (!e.word.equals("unavailable") || ++slowAnswers > 5) {
                    throw e;
                }
            }
        }
    }

    static int slowAnswers;

    public static void main(String[] options) throws Exception {
        try (var held = Lockerd.acquire("cache", options)) {
            for (int i = 0; i < 6; i++) {
                assert gets("free", options);
            }
            assert !gets("cache", options);
            assert Lockerd.tryAcquire("cache", Duration.ofSeconds(2), options).isEmpty();
        }
    }
}
