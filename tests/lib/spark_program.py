"""One Spark session, for table_readers.py. Requests and replies are pickled on the standard streams.

The argument is the class path of Iceberg's runtime.
"""

from __future__ import annotations

import os
import pickle
import sys
import traceback
import uuid
from typing import Any

from pyspark.sql import SparkSession

CONFIGS = {
    "spark.master": "local[1]",
    "spark.driver.host": "127.0.0.1",
    "spark.ui.enabled": "false",
    "spark.sql.session.timeZone": "UTC",
    # These save CPU time in short queries.
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
    "spark.sql.codegen.wholeStage": "false",
    "spark.sql.shuffle.partitions": "1",
}


def query(spark: SparkSession, source: dict[str, Any], sql: str, stream: dict[str, str] | None) -> list[Any]:
    # A session cannot change a catalog's settings, so each URL gets a name.
    catalog = f"c{uuid.uuid5(uuid.NAMESPACE_URL, source['catalog']).hex}"
    settings = {"": "org.apache.iceberg.spark.SparkCatalog", ".type": "rest", ".uri": source["catalog"]}
    for suffix, value in (settings | {".cache-enabled": "false"}).items():
        spark.conf.set(f"spark.sql.catalog.{catalog}{suffix}", value)
    table = f"{catalog}.`{source['namespace']}`.`{source['name']}`"
    if stream is not None:
        writer = spark.readStream.options(**stream).table(table).writeStream
        table = "streamed"
        writer.format("memory").queryName(table).trigger(availableNow=True).start().awaitTermination()
    return [row.asDict(recursive=True) for row in spark.sql(sql.replace("{table}", table)).collect()]


def main() -> None:
    # The JVM inherits the standard output.
    replies = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    os.environ |= {
        "SPARK_LOCAL_IP": "127.0.0.1",
        "SPARK_LOCAL_DIRS": os.environ["HOME"],
        "PYSPARK_PYTHON": sys.executable,
    }
    spark = SparkSession.builder.config(map={**CONFIGS, "spark.driver.extraClassPath": sys.argv[1]}).getOrCreate()
    while True:
        try:
            _, arguments = pickle.load(sys.stdin.buffer)
        except EOFError:
            return
        reply: dict[str, object]
        try:
            reply = {"result": query(spark, **arguments)}
        except Exception as error:
            traceback.print_exc()
            reply = {"error": f"{type(error).__name__}: {error!s:.1000}"}
        pickle.dump(reply, replies)
        replies.flush()


if __name__ == "__main__":
    main()
