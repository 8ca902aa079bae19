import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/** Reads lines of rules and a subject, separated by a tab, and prints Kafka's result for each. */
public class MapPrincipals {
    public static void main(String[] arguments) {
        var output = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines().forEach(line -> {
            String[] fields = line.split("\t", -1);
            try {
                output.println("User:" + SslPrincipalMapper.fromRules(fields[0]).getName(fields[1]));
            } catch (SslPrincipalMapper.NoMatchingRule error) {
                output.println("NO MATCH");
            } catch (Exception error) {
                output.println("INVALID");
            }
        });
    }
}
