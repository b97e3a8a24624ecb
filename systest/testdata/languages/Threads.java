import io.github.lockerd.Lockerd;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/** Checks tries, names, nested calls and losses, while the program's work fills the common pool. It needs java -ea. */
public class Threads {
    static final String NAME = "M\u00fcller";

    static boolean isFree(String... options) throws Exception {
        try (var lock = Lockerd.tryAcquire(NAME, options).orElse(null)) {
            return lock != null;
        }
    }

    static Lockerd.LockException failure(Checks.Step step) throws Exception {
        try {
            step.run();
        } catch (Lockerd.LockException e) {
            return e;
        }
        throw new AssertionError("the step has not failed");
    }

    static void fillCommonPool() throws InterruptedException {
        var busy = new CountDownLatch(ForkJoinPool.getCommonPoolParallelism());
        for (int i = 0; i < 1000; i++) {
            ForkJoinPool.commonPool().execute(() -> {
                busy.countDown();
                while (true) {
                    LockSupport.park();
                }
            });
        }
        busy.await();
    }

    static void holdLastsUntilItsLastUse() throws Exception {
        var outer = Lockerd.tryAcquire(NAME, Duration.ofMillis(Long.MAX_VALUE)).orElseThrow();
        Lockerd.acquire(NAME, "--reentrant").close();
        assert Lockerd.tryAcquire(NAME, Duration.ofSeconds(2)).isEmpty(); // this wait prints the warning
        assert Lockerd.tryAcquire(NAME, Duration.ofSeconds(1), "--quiet", "--fail-on-deadlock").isEmpty();
        assert Lockerd.tryAcquire(NAME, Duration.ofSeconds(Long.MIN_VALUE)).isEmpty();
        Lockerd.tryAcquire("free", Duration.ofSeconds(Long.MAX_VALUE)).orElseThrow().close();
        var other = new FutureTask<>(() -> isFree("--reentrant"));
        new Thread(other).start();
        assert !other.get();
        try (var inner = Lockerd.acquire(NAME, "--reentrant")) {
            assert inner.fence() == outer.fence();
            outer.close();
            outer.close();
            assert isFree("--reentrant") && !isFree();
        }
        assert isFree();
    }

    static void lossReachesAllUses() throws Exception {
        var outer = Lockerd.acquire(NAME);
        var inner = Lockerd.acquire(NAME, "--reentrant");
        var told = new CountDownLatch(2);
        outer.lost().thenRun(told::countDown);
        inner.lost().thenApply(String::length).thenRunAsync(told::countDown);
        var breaker = new ProcessBuilder("sh", "-c", "lockctl break \"$(printf 'M\\303\\274ller')\"").start();
        assert told.await(30, TimeUnit.SECONDS);
        assert failure(inner::close).word.equals("broken");
        assert failure(outer::close).word.equals("broken");
        breaker.waitFor();
    }

    public static void main(String[] args) throws Exception {
        fillCommonPool();
        holdLastsUntilItsLastUse();
        lossReachesAllUses();
        try (var reader = Lockerd.acquire(NAME, "--shared")) {
            assert !isFree("--reentrant");
        }
        assert failure(() -> Lockerd.tryAcquire("M\ufffdller")).getMessage().contains("LC_ALL");
        assert failure(() -> Lockerd.acquire("a", "--name=\ud83d")).getMessage().contains("surrogate");
        assert failure(() -> Lockerd.acquire(NAME + "\0")).getMessage().contains("NUL");
    }
}
