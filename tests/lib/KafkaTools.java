import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.net.StandardProtocolFamily;
import java.net.URL;
import java.net.URLClassLoader;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.Channels;
import java.nio.channels.ServerSocketChannel;
import java.nio.channels.SocketChannel;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs the main classes of Kafka's command line tools in one JVM, several at a time: starting a JVM takes longer than
 * most tools do.
 *
 * <p>{@code KafkaTools SOCKET TOOLS_JAR} listens on a Unix socket until its standard input ends. Each connection runs
 * one tool. The request is the main class and its arguments as a count and that many byte strings, then the bytes of
 * standard input; the response is the exit code and the bytes of standard output and of standard error. All numbers are
 * 32 bits, and each byte string has its length before it.
 *
 * <p>The classes of the tools' own jar are loaded again for each run, because the tools keep state in static fields:
 * ConsoleConsumer counts its messages in one. The jar must not be on the class path for that.
 */
public final class KafkaTools {
    /** The run that a thread belongs to; threads that a tool starts belong to the run of the tool. */
    private static final InheritableThreadLocal<Run> RUN = new InheritableThreadLocal<>();

    private KafkaTools() { }

    public static void main(String[] arguments) throws IOException {
        URL jar = Path.of(arguments[1]).toUri().toURL();
        PrintStream errors = System.err;
        System.setOut(new PrintStream(new Routed(false, errors)));
        System.setErr(new PrintStream(new Routed(true, errors)));
        System.setIn(new RoutedInput());
        Exit.setExitProcedure((code, message) -> RUN.get().exit(code, message));
        Exit.setHaltProcedure((code, message) -> RUN.get().exit(code, message));
        Exit.setShutdownHookAdder((name, hook) -> RUN.get().addHook(hook));
        Thread parent = new Thread(KafkaTools::endWithStandardInput, "end-with-standard-input");
        parent.setDaemon(true);
        parent.start();
        try (ServerSocketChannel server = ServerSocketChannel.open(StandardProtocolFamily.UNIX)) {
            server.bind(UnixDomainSocketAddress.of(arguments[0]));
            while (true) {
                SocketChannel connection = server.accept();
                new Thread(() -> serve(connection, jar), "tool").start();
            }
        }
    }

    private static void endWithStandardInput() {
        try (InputStream own = new java.io.FileInputStream(java.io.FileDescriptor.in)) {
            while (own.read() >= 0) { }
        } catch (IOException error) {
            // Treat an error like end of input.
        }
        Runtime.getRuntime().halt(0);
    }

    private static void serve(SocketChannel connection, URL jar) {
        try (connection) {
            DataInputStream request = new DataInputStream(Channels.newInputStream(connection));
            List<String> words = new ArrayList<>();
            for (int left = request.readInt(); left > 0; left--) {
                words.add(new String(readBytes(request), StandardCharsets.UTF_8));
            }
            Run run = new Run(readBytes(request));
            RUN.set(run);
            int code = run.execute(jar, words.get(0), words.subList(1, words.size()).toArray(new String[0]));
            ByteArrayOutputStream response = new ByteArrayOutputStream();
            DataOutputStream fields = new DataOutputStream(response);
            fields.writeInt(code);
            writeBytes(fields, run.output);
            writeBytes(fields, run.errors);
            Channels.newOutputStream(connection).write(response.toByteArray());
        } catch (IOException error) {
            // The caller has disconnected.
        }
    }

    private static byte[] readBytes(DataInputStream request) throws IOException {
        byte[] bytes = new byte[request.readInt()];
        request.readFully(bytes);
        return bytes;
    }

    private static void writeBytes(DataOutputStream response, ByteArrayOutputStream output) throws IOException {
        byte[] bytes = output.toByteArray();
        response.writeInt(bytes.length);
        response.write(bytes);
    }

    /** One invocation of a tool. */
    private static final class Run {
        final InputStream input;
        final ByteArrayOutputStream output = new ByteArrayOutputStream();
        final ByteArrayOutputStream errors = new ByteArrayOutputStream();
        private final List<Runnable> hooks = new ArrayList<>();
        private Integer exitCode;
        // Discards output after the tool exits: its own `catch (Throwable)` would report the Ended that `exit` throws.
        volatile boolean isSilent;

        Run(byte[] input) {
            this.input = new ByteArrayInputStream(input);
        }

        int execute(URL jar, String name, String[] arguments) {
            try (URLClassLoader loader = new URLClassLoader(new URL[] {jar}, KafkaTools.class.getClassLoader())) {
                Thread.currentThread().setContextClassLoader(loader);
                loader.loadClass(name).getMethod("main", String[].class).invoke(null, (Object) arguments);
                end(0);
            } catch (InvocationTargetException thrown) {
                if (!(thrown.getCause() instanceof Ended)) {
                    System.err.print("Exception in thread \"main\" ");
                    thrown.getCause().printStackTrace();
                    end(1);
                }
            } catch (ReflectiveOperationException | IOException error) {
                System.err.println("cannot run " + name + " " + Arrays.toString(arguments) + ": " + error);
                end(1);
            }
            return exitCode;
        }

        synchronized void addHook(Runnable hook) {
            hooks.add(hook);
        }

        void exit(int code, String message) {
            if (message != null) {
                System.err.println(message);
            }
            end(code);
            throw new Ended();
        }

        /** Imitates JVM shutdown: the first exit code wins, and shutdown hooks run. */
        private void end(int code) {
            synchronized (this) {
                if (exitCode != null) {
                    return;
                }
                exitCode = code;
            }
            hooks.forEach(Runnable::run);
            System.out.flush();
            System.err.flush();
            isSilent = true;
        }
    }

    /** Ends the thread that has called exit. */
    private static final class Ended extends Error {
        private static final long serialVersionUID = 1L;

        Ended() {
            super("the tool has ended", null, false, false);
        }
    }

    /** Standard output or standard error of the run that a thread belongs to. */
    private static final class Routed extends OutputStream {
        private final boolean isErrors;
        private final PrintStream own;

        Routed(boolean isErrors, PrintStream own) {
            this.isErrors = isErrors;
            this.own = own;
        }

        @Override
        public void write(int octet) {
            write(new byte[] {(byte) octet}, 0, 1);
        }

        @Override
        public void write(byte[] bytes, int from, int count) {
            Run run = RUN.get();
            if (run == null) {
                own.write(bytes, from, count);
            } else if (!run.isSilent) {
                (isErrors ? run.errors : run.output).write(bytes, from, count);
            }
        }
    }

    /** Standard input of the run that a thread belongs to. */
    private static final class RoutedInput extends InputStream {
        @Override
        public int read() throws IOException {
            return RUN.get().input.read();
        }

        @Override
        public int read(byte[] bytes, int from, int count) throws IOException {
            return RUN.get().input.read(bytes, from, count);
        }

        @Override
        public int available() throws IOException {
            return RUN.get().input.available();
        }
    }
}
