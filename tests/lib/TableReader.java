import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.BaseTable;
import org.apache.iceberg.CatalogUtil;
import org.apache.iceberg.StaticTableOperations;
import org.apache.iceberg.Table;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.data.IcebergGenerics;
import org.apache.iceberg.data.Record;
import org.apache.iceberg.expressions.Expression;
import org.apache.iceberg.expressions.Expressions;
import org.apache.iceberg.hadoop.HadoopTables;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.types.Type;
import org.apache.iceberg.util.ByteBuffers;

/** Iceberg's Java library, for table_readers.py. Each request and each reply is a line of JSON. */
public class TableReader {
    static final ObjectMapper JSON = new ObjectMapper();
    static final Configuration HADOOP = new Configuration();

    public static void main(String[] arguments) throws IOException {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            Object reply;
            try {
                var request = JSON.readTree(line);
                reply = Map.of("result", handle(request.get("source"), request.get("scan")));
            } catch (Exception | LinkageError error) {
                error.printStackTrace();
                reply = Map.of("error", error.toString());
            }
            System.out.println(JSON.writeValueAsString(reply));
        }
        System.exit(0);
    }

    static List<?> handle(JsonNode source, JsonNode scan) throws IOException {
        var properties = new HashMap<String, String>();
        source.get("properties").properties().forEach(it -> properties.put(it.getKey(), it.getValue().asText()));
        boolean isS3 = properties.containsKey("s3.endpoint");
        properties.put("io-impl", "org.apache.iceberg." + (isS3 ? "aws.s3.S3FileIO" : "hadoop.HadoopFileIO"));
        String path = source.get("path").asText();
        if (path.isEmpty()) {
            try (var catalog = new RESTCatalog()) {
                catalog.setConf(HADOOP);
                catalog.initialize("c", properties);
                if (scan.isNull()) {
                    var tables = catalog.listNamespaces().stream().flatMap(it -> catalog.listTables(it).stream());
                    return tables.map(TableIdentifier::toString).toList();
                }
                var name = TableIdentifier.of(source.get("namespace").asText(), source.get("name").asText());
                return rows(catalog.loadTable(name), scan);
            }
        }
        if (!isS3) {
            return rows(new HadoopTables(HADOOP).load(path), scan);
        }
        // HadoopTables would need Hadoop's S3 connector, which depends on the whole AWS SDK.
        try (var io = CatalogUtil.loadFileIO(properties.get("io-impl"), properties, HADOOP)) {
            if (!path.endsWith(".json")) {
                try (var hint = io.newInputFile(path + "/metadata/version-hint.text").newStream()) {
                    path += "/metadata/v" + new String(hint.readAllBytes()) + ".metadata.json";
                }
            }
            return rows(new BaseTable(new StaticTableOperations(path, io), path), scan);
        }
    }

    static List<Object> rows(Table table, JsonNode scan) throws IOException {
        var builder = IcebergGenerics.read(table);
        var columns = new ArrayList<String>();
        scan.get("columns").forEach(it -> columns.add(it.asText()));
        if (scan.get("ignores_case").asBoolean()) {
            builder.caseInsensitive();
        }
        if (!columns.isEmpty()) {
            builder.select(columns);
        }
        if (scan.hasNonNull("snapshot")) {
            builder.useSnapshot(scan.get("snapshot").asLong());
        }
        if (scan.hasNonNull("where")) {
            builder.where(filter(scan.get("where")));
        }
        var rows = new ArrayList<Object>();
        try (var records = builder.build()) {
            for (Record record : records) {
                var row = (Map<?, ?>) plain(record.struct(), record);
                // The library adds the columns that it needs for filters and deletes.
                row.remove("_pos");
                if (!columns.isEmpty()) {
                    row.keySet().removeIf(name -> columns.stream().noneMatch(((String) name)::equalsIgnoreCase));
                }
                rows.add(row);
            }
        }
        return rows;
    }

    static Expression filter(JsonNode where) throws IOException {
        String column = where.get(0).asText();
        Object value = where.get(2).isObject()
            ? ByteBuffer.wrap(where.get(2).get("binary").binaryValue())
            : JSON.treeToValue(where.get(2), Object.class);
        return switch (where.get(1).asText()) {
            case "=" -> Expressions.equal(column, value);
            case "<" -> Expressions.lessThan(column, value);
            case "<=" -> Expressions.lessThanOrEqual(column, value);
            case ">" -> Expressions.greaterThan(column, value);
            case ">=" -> Expressions.greaterThanOrEqual(column, value);
            case "null" -> Expressions.isNull(column);
            case "nan" -> Expressions.isNaN(column);
            default -> throw new IllegalArgumentException("unknown operator in " + where);
        };
    }

    /** Converts a value for JSON, with a tag if JSON lacks its type. */
    static Object plain(Type type, Object value) {
        if (value == null) {
            return null;
        }
        String tag = "$" + type.typeId().name().toLowerCase(Locale.ROOT);
        return switch (type.typeId()) {
            case BOOLEAN, INTEGER, LONG, STRING -> value;
            case FLOAT, DOUBLE -> Map.of(tag, ((Number) value).doubleValue());
            case BINARY -> Map.of(tag, ByteBuffers.toByteArray((ByteBuffer) value));
            case LIST -> ((List<?>) value).stream().map(it -> plain(type.asListType().elementType(), it)).toList();
            case MAP -> {
                var entries = new ArrayList<Object>();
                var map = type.asMapType();
                ((Map<?, ?>) value).forEach(
                    (key, it) -> entries.add(Arrays.asList(plain(map.keyType(), key), plain(map.valueType(), it))));
                yield Map.of(tag, entries);
            }
            case STRUCT -> {
                var fields = new LinkedHashMap<String, Object>();
                for (var field : type.asStructType().fields()) {
                    fields.put(field.name(), plain(field.type(), ((Record) value).getField(field.name())));
                }
                yield fields;
            }
            default -> Map.of(tag, value.toString());
        };
    }
}
