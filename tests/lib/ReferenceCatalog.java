import java.net.InetSocketAddress;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.CatalogUtil;
import org.apache.iceberg.catalog.Catalog;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.ee10.servlet.ServletHolder;
import org.eclipse.jetty.server.Server;

/**
 * Runs the servlet of Iceberg's reference REST server on loopback, with a JDBC catalog on SQLite. Iceberg's own launcher
 * is not available from Maven Central.
 *
 * <p>Arguments: PORT DIRECTORY
 */
public class ReferenceCatalog {
    public static void main(String[] arguments) throws Exception {
        Map<String, String> properties = Map.of(
                "uri", "jdbc:sqlite:" + arguments[1] + "/catalog.db",
                "jdbc.schema-version", "V1",
                // SQLite has one writer at a time.
                "clients", "1",
                "warehouse", "file://" + arguments[1] + "/warehouse");
        Catalog catalog = CatalogUtil.loadCatalog(JdbcCatalog.class.getName(), "c", properties, new Configuration());
        ServletContextHandler context = new ServletContextHandler();
        context.addServlet(new ServletHolder(new RESTCatalogServlet(new RESTCatalogAdapter(catalog))), "/*");
        Server server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])));
        server.setHandler(context);
        server.start();
        server.join();
    }
}
