package io.github.lockerd;

import java.io.IOException;
import java.nio.charset.Charset;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.regex.Pattern;

/**
 * A lock of a lockerd cluster, through {@code lockersh --stdio}. It needs Java 17, lockersh in PATH, and no library.
 * This file also works as a copy in your project. See docs/guides/clients.md.
 */
public final class Lockerd implements AutoCloseable {
    /** The lock was not granted, was lost, or may still be held. The word is lockersh's cause, such as "busy". */
    public static final class LockException extends IOException {
        private static final long serialVersionUID = 1;
        public final String word;

        LockException(String word, String message) {
            super(message);
            this.word = word;
        }
    }

    /** A future whose asynchronous actions get threads of their own. The program's work may fill the common pool. */
    private static final class News<T> extends CompletableFuture<T> {
        @Override
        public Executor defaultExecutor() {
            return Lockerd::startThread;
        }

        @Override
        public <U> CompletableFuture<U> newIncompleteFuture() {
            return new News<>();
        }
    }

    // Java has the number of ENOENT only in the text of its exception.
    private static final Pattern NO_SUCH_FILE = Pattern.compile("error(=|: )2\\b");
    private static final String ENDED = "{\"cause\":\"failed\",\"message\":\"lockersh has ended\"}";
    private static final String NOT_IN_PATH = "it is not in PATH; install the package lockerd-client, or add its directory to PATH";
    private static final Pattern NAMING_OPTION = Pattern.compile("--(name|lock|take|slots)");
    private static final Pattern QUIET = Pattern.compile("(?i)--?q(u|ui|uie|uiet)?");
    private static final Duration LONGEST_TIMEOUT = Duration.ofDays(100 * 365); // lockersh refuses more than 292 years
    private static final int MAX_INSIDE = 8; // lockersh takes 16 outer holds, with those of the job around this program

    // Java 17 encodes the arguments of a process with the default charset, and later versions with that of the locale.
    private static final boolean PASSES_UTF_8 =
        Charset.defaultCharset().equals(StandardCharsets.UTF_8) && "UTF-8".equals(System.getProperty("sun.jnu.encoding"));
    private static final String UNESCAPE_AND_RUN = """
        command -v lockersh >/dev/null || { echo '{"event":"denied","cause":"failed","message":"cannot start lockersh: %s"}'; exit; }
        for lockerd_word do shift; lockerd_word=$(printf %%b. "$lockerd_word"); set -- "$@" "${lockerd_word%%.}"; done
        exec "$@"
        """.formatted(NOT_IN_PATH);

    private static final ThreadLocal<List<Lockerd>> TAKEN = ThreadLocal.withInitial(ArrayList::new);

    private final Process lockersh;
    private final CompletableFuture<String> answer = new News<>();
    private final CompletableFuture<String> lost = new News<>();
    private final CompletableFuture<String> last = new News<>();
    private final Set<Lockerd> borrowers = new HashSet<>(); // the reentrant calls under this hold; it guards changes of closed and loss
    private volatile boolean closed;
    private volatile String loss = "";
    private volatile Lockerd lender;

    /**
     * Waits for the lock. The options are those of lockersh, such as "--timeout", "10m". An interrupt ends the wait.
     * With "--reentrant", the call uses a hold that this thread has taken, and has not closed.
     */
    public static Lockerd acquire(String name, String... options) throws IOException, InterruptedException {
        var command = new ArrayList<>(List.of("lockersh", "--stdio", "--quiet", "--name", name));
        command.addAll(List.of(options));
        checkNames(command);
        boolean quiet = List.of(options).stream().anyMatch(QUIET.asMatchPredicate());
        while (true) {
            List<Lockerd> outers = outerHolds(name);
            var lock = new Lockerd(start(command, outers));
            boolean granted = false;
            try {
                startThread(() -> lock.readEvents(quiet));
                granted = lock.awaitGrant(outers);
            } finally {
                if (!granted) {
                    lock.lockersh.getOutputStream().close();
                }
            }
            if (granted) {
                TAKEN.get().add(lock);
                return lock;
            }
        }
    }

    /** Takes the lock without a wait. The result is empty if the lock is busy; every other failure is an exception. */
    public static Optional<Lockerd> tryAcquire(String name, String... options) throws IOException, InterruptedException {
        return tryAcquire(name, Duration.ZERO, options);
    }

    /** Waits for the lock, at most for this time. The result is empty if the lock is still busy. */
    public static Optional<Lockerd> tryAcquire(String name, Duration timeout, String... options) throws IOException, InterruptedException {
        var all = new ArrayList<>(List.of(options));
        Duration limit = timeout.compareTo(LONGEST_TIMEOUT) > 0 ? LONGEST_TIMEOUT : timeout;
        all.add(0, limit.isNegative() || limit.toMillis() == 0 ? "--try" : "--timeout=" + limit.toMillis() + "ms");
        try {
            return Optional.of(acquire(name, all.toArray(String[]::new)));
        } catch (LockException e) {
            if (e.word.equals("busy")) {
                return Optional.empty();
            }
            throw e;
        }
    }

    /** Refuses a name that has lost characters, because it would mean another lock. */
    private static void checkNames(List<String> command) throws LockException {
        for (int i = 1; i < command.size(); i++) {
            String word = command.get(i);
            if (word.indexOf(0) >= 0) {
                throw new LockException("failed", "cannot pass a name or an option with a NUL character to lockersh");
            }
            boolean isName = NAMING_OPTION.matcher(command.get(i - 1)).matches() || NAMING_OPTION.matcher(word).lookingAt();
            if (isName && word.codePoints().anyMatch(c -> c == 0xFFFD || Character.getType(c) == Character.SURROGATE)) {
                throw new LockException("failed", "the lock name has U+FFFD or half of a surrogate pair, so it was damaged when it was read"
                    + " or cut; if it comes from an argument or a file, start Java with LC_ALL=C.UTF-8");
            }
        }
    }

    /** Returns the open holds of this thread that matter most to a call: those of the same lock, and the latest. */
    private static List<Lockerd> outerHolds(String name) {
        TAKEN.get().removeIf(lock -> lock.closed);
        var holds = new ArrayList<>(TAKEN.get());
        String quoted = '"' + name.replace("\\", "\\\\").replace("\"", "\\\"") + '"';
        holds.sort(Comparator.comparing(lock -> lock.answer.join().contains(quoted)));
        return holds.subList(Math.max(0, holds.size() - MAX_INSIDE), holds.size());
    }

    private static Process start(List<String> command, List<Lockerd> outers) throws LockException {
        boolean direct = PASSES_UTF_8 || command.stream().flatMapToInt(String::chars).allMatch(c -> c < 128);
        var builder = new ProcessBuilder(direct ? command : throughShell(command)).redirectError(ProcessBuilder.Redirect.INHERIT);
        builder.environment().put("LOCKER_INSIDE", String.join(" ", outers.stream().map(Lockerd::token).toList()));
        try {
            return builder.start();
        } catch (IOException e) {
            String why = (e.getCause() == null ? e : e.getCause()).getMessage();
            if (NO_SUCH_FILE.matcher(why).find()) {
                why = direct ? NOT_IN_PATH : "only /bin/sh could pass it non-ASCII text in this locale; start Java with LC_ALL=C.UTF-8";
            }
            throw new LockException("failed", "cannot start lockersh: " + why);
        }
    }

    /** Returns a command in ASCII that becomes the given one in UTF-8. The shell gets the words as data, never as code. */
    private static List<String> throughShell(List<String> command) {
        var words = new ArrayList<>(List.of("/bin/sh", "-c", UNESCAPE_AND_RUN, "sh"));
        for (String word : command) {
            var escaped = new StringBuilder();
            for (byte b : word.getBytes(StandardCharsets.UTF_8)) {
                escaped.append("\\0").append(Integer.toOctalString(b & 255));
            }
            words.add(escaped.toString());
        }
        return words;
    }

    private static void startThread(Runnable work) {
        var thread = new Thread(work, "lockersh");
        thread.setDaemon(true);
        thread.start();
    }

    private Lockerd(Process lockersh) {
        this.lockersh = lockersh;
    }

    private String token() {
        return text(answer.join(), "hold");
    }

    /** Returns false if the call must be repeated, because the outer hold that lockersh has chosen is closed by now. */
    private boolean awaitGrant(List<Lockerd> outers) throws LockException, InterruptedException {
        String event;
        try {
            event = answer.get();
        } catch (ExecutionException e) {
            throw new AssertionError(e); // no future completes with an exception
        }
        String token = text(event, "outer");
        Lockerd outer = outers.stream().filter(lock -> !token.isEmpty() && lock.token().equals(token)).findFirst().orElse(null);
        if (text(event, "event").equals("granted")) {
            return outer == null || outer.lendTo(this);
        } else if (outer != null && outer.closed) {
            return false;
        }
        throw new LockException(text(event, "cause"), text(event, "message"));
    }

    private boolean lendTo(Lockerd inner) throws LockException {
        synchronized (borrowers) {
            if (closed) {
                return false;
            }
            failIfLost(loss);
            inner.lender = this;
            borrowers.add(inner);
            return true;
        }
    }

    private void lose(String cause) {
        synchronized (borrowers) {
            if (loss.isEmpty()) {
                loss = cause;
                lost.completeAsync(() -> cause); // an action may call close(), which waits for the reader of the events
                borrowers.forEach(inner -> inner.lose(cause));
            }
        }
    }

    /** The fence is larger than that of every earlier hold. */
    public long fence() {
        return Long.parseLong(find(answer.join(), "\"fence\":(\\d+)"));
    }

    /** The numbers of the granted slots. */
    public List<Integer> slots() {
        return Pattern.compile("\\d+").matcher(find(answer.join(), "\"slots\":\\[(.*?)]")).results().map(n -> Integer.valueOf(n.group())).toList();
    }

    /** Completes with the cause when the work must stop. Check isDone() between two steps, or add an action. */
    public CompletableFuture<String> lost() {
        return lost;
    }

    /** Sets the exit status that the history and --once-retry see. 0 means success. The last status counts, also if this program is killed. */
    public void status(int status) {
        try {
            lockersh.getOutputStream().write((status + "\n").getBytes());
            lockersh.getOutputStream().flush();
        } catch (IOException e) {
            // lockersh has ended, which lost() and close() report.
        }
    }

    /**
     * Releases the lock. It fails if the lock was lost, or if no server has confirmed the release.
     * If reentrant calls still use the hold, the last of them releases it.
     */
    @Override
    public void close() throws LockException {
        leave(this);
        failIfLost(loss);
    }

    /** Ends the use of this hold by its own call, or by a borrower. */
    private void leave(Lockerd user) throws LockException {
        synchronized (borrowers) {
            closed |= user == this;
            borrowers.remove(user);
            if (!closed || !borrowers.isEmpty()) {
                return;
            }
        }
        try {
            release();
        } finally {
            if (lender != null) {
                lender.leave(this);
            }
        }
    }

    private static void failIfLost(String cause) throws LockException {
        if (!cause.isEmpty()) {
            throw new LockException(cause, "the lock was lost: " + cause);
        }
    }

    private void release() throws LockException {
        try (var input = lockersh.getOutputStream()) {
            input.write("release\n".getBytes());
        } catch (IOException e) {
            // lockersh has ended, or this is a second call. The last event says what has happened.
        }
        String event = last.join();
        failIfLost(text(event, "cause"));
        if (!text(event, "event").equals("released")) {
            throw new LockException("unconfirmed", text(event, "message"));
        }
    }

    private void readEvents(boolean quiet) {
        try (var events = lockersh.inputReader(StandardCharsets.UTF_8)) {
            for (String line; (line = events.readLine()) != null; ) {
                switch (text(line, "event")) {
                    case "granted", "denied" -> answer.complete(line);
                    case "ending", "lost" -> lose(text(line, "cause"));
                    case "released", "unconfirmed" -> last.complete(line);
                    case "nested" -> {
                        if (!quiet) {
                            System.err.println("lockersh: " + text(line, "message") + "; otherwise --quiet hides this line");
                        }
                    }
                    default -> { }
                }
            }
        } catch (IOException e) {
            // It counts as the end of the output.
        }
        answer.complete(ENDED);
        if (last.complete(ENDED)) {
            lose("failed");
        }
    }

    private static String text(String event, String field) {
        return find(event, "\"" + field + "\":\"((?:[^\"\\\\]++|\\\\.)*+)\"").replaceAll("\\\\([\"\\\\])", "$1");
    }

    private static String find(String event, String pattern) {
        var match = Pattern.compile(pattern).matcher(event);
        return match.find() ? match.group(1) : "";
    }
}
