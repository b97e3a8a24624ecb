package io.github.lockerd;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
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

    // Java has the number of ENOENT only in the text of its exception.
    private static final Pattern NO_SUCH_FILE = Pattern.compile("error(=|: )2\\b");
    private static final String ENDED = "{\"cause\":\"failed\",\"message\":\"lockersh has ended\"}";

    private final Process lockersh;
    private final CompletableFuture<String> answer = new CompletableFuture<>();
    private final CompletableFuture<String> lost = new CompletableFuture<>();
    private final CompletableFuture<String> last = new CompletableFuture<>();

    /** Waits for the lock. The options are those of lockersh, such as "--timeout", "10m". An interrupt ends the wait. */
    public static Lockerd acquire(String name, String... options) throws IOException, InterruptedException {
        var command = new ArrayList<>(List.of("lockersh", "--stdio", "--quiet", "--name", name));
        command.addAll(List.of(options));
        var lock = new Lockerd(start(command));
        var reader = new Thread(lock::readEvents, "lockersh");
        reader.setDaemon(true);
        reader.start();
        try {
            String answer = lock.answer.get();
            if (!text(answer, "event").equals("granted")) {
                throw new LockException(text(answer, "cause"), text(answer, "message"));
            }
            return lock;
        } catch (ExecutionException e) {
            throw new AssertionError(e); // no future completes with an exception
        } catch (IOException | InterruptedException e) {
            lock.lockersh.getOutputStream().close();
            throw e;
        }
    }

    private static Process start(List<String> command) throws LockException {
        try {
            return new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        } catch (IOException e) {
            String why = (e.getCause() == null ? e : e.getCause()).getMessage();
            if (NO_SUCH_FILE.matcher(why).find()) {
                why = "it is not in PATH; install the package lockerd-client, or add its directory to PATH";
            }
            throw new LockException("failed", "cannot start lockersh: " + why);
        }
    }

    private Lockerd(Process lockersh) {
        this.lockersh = lockersh;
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

    /** Releases the lock. It fails if the lock was lost, or if no server has confirmed the release. */
    @Override
    public void close() throws LockException {
        try (var input = lockersh.getOutputStream()) {
            input.write("release\n".getBytes());
        } catch (IOException e) {
            // lockersh has ended, or this is a second call. The last event says what has happened.
        }
        String event = last.join();
        if (!text(event, "cause").isEmpty()) {
            throw new LockException(text(event, "cause"), "the lock was lost: " + text(event, "cause"));
        } else if (!text(event, "event").equals("released")) {
            throw new LockException("unconfirmed", text(event, "message"));
        }
    }

    private void readEvents() {
        try (var events = lockersh.inputReader(StandardCharsets.UTF_8)) {
            for (String line; (line = events.readLine()) != null; ) {
                String cause = text(line, "cause");
                switch (text(line, "event")) {
                    case "granted", "denied" -> answer.complete(line);
                    case "ending", "lost" -> lost.completeAsync(() -> cause); // an action may call close()
                    case "released", "unconfirmed" -> last.complete(line);
                    default -> { }
                }
            }
        } catch (IOException e) {
            // It counts as the end of the output.
        }
        answer.complete(ENDED);
        if (last.complete(ENDED)) {
            lost.complete("failed");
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
