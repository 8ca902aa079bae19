package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
)

// loadTimeout only catches hangs.
const loadTimeout = 5 * time.Minute

// load holds the options of one `go-suite load` command.
type load struct {
	address, topic, host                        string
	partitions, replicas, size, clients, window int
	batchBytes, transactionVersion              int
	records                                     int64
	seconds                                     float64
	fsync, spread                               bool
	value                                       []byte
	pause                                       time.Duration
	replayOptions
	latencyOptions
}

// loadResult is printed as JSON.
type loadResult struct {
	Records int64
	Seconds float64
	Figures map[string]float64
}

func (r loadResult) MarshalJSON() ([]byte, error) {
	all := map[string]float64{"records": float64(r.Records), "seconds": r.Seconds}
	maps.Copy(all, r.Figures)
	return json.Marshal(all)
}

func latencyResult(milliseconds []float64, began time.Time) loadResult {
	result := loadResult{int64(len(milliseconds)), time.Since(began).Seconds(), map[string]float64{}}
	result.addPercentiles("", milliseconds)
	return result
}

func (r loadResult) addPercentiles(prefix string, milliseconds []float64) {
	slices.Sort(milliseconds)
	count := len(milliseconds)
	for name, rank := range map[string]int{"p50": count / 2, "p99": count * 99 / 100, "p999": count * 999 / 1000, "max": count - 1} {
		r.Figures[prefix+name+"_ms"] = milliseconds[rank]
	}
}

// runLoad is the load generator of scripts/compare. It keeps franz-go's defaults, including acks=all and idempotence,
// except for compression, which would only load the client. If KAFKA_CA is set, it uses TLS. If KAFKA_TOKEN is set, it
// authenticates with OAUTHBEARER.
func runLoad(arguments []string) error {
	var l load
	actions := map[string]func(context.Context, *kadm.Client) (loadResult, error){
		"create": l.create, "delete": l.delete, "produce": l.produce, "consume": l.consume, "latency": l.latency,
		"configure": l.configure, "replay": l.replay, "transact": l.transact, "commit-latency": l.commitLatency,
		"transaction-latency": l.transactionLatency,
	}
	if len(arguments) < 3 || actions[arguments[0]] == nil {
		return errors.New("usage: go-suite load create|delete|produce|consume|latency|configure|replay|transact|commit-latency|transaction-latency HOST:PORT TOPIC [FLAG...]")
	}
	l.address, l.topic = arguments[1], arguments[2]
	flags := flag.NewFlagSet("load", flag.ExitOnError)
	flags.IntVar(&l.partitions, "partitions", 6, "create and transactions: number of partitions")
	flags.IntVar(&l.replicas, "replicas", 1, "create: replication factor")
	flags.BoolVar(&l.fsync, "fsync", false, "create: set flush.messages=1")
	flags.IntVar(&l.size, "size", 1000, "bytes per record value")
	flags.IntVar(&l.clients, "clients", 1, "produce, consume, latency, transact: number of clients; in consume, each reads the whole topic")
	flags.Int64Var(&l.records, "records", 100_000, "produce, and latency without a rate: maximum number of records over all clients")
	flags.Float64Var(&l.seconds, "seconds", 60, "produce, latency and transactions: stop sending after this time")
	flags.IntVar(&l.window, "window", 0, "produce: unacknowledged records per client, without linger (0: defaults)")
	flags.BoolVar(&l.spread, "spread", false, "produce, latency: send each record to the next partition")
	flags.IntVar(&l.batchBytes, "batch-bytes", 0, "produce: maximum size of a batch (0: default)")
	flags.StringVar(&l.host, "host", "", "connect to this host instead of the advertised ones, without TLS")
	flags.IntVar(&l.transactionVersion, "transaction-version", 2, "transactions: 1, or 2 for KIP-890")
	flags.DurationVar(&l.pause, "pause", 0, "transaction-latency: wait this long before each transaction")
	l.replayOptions.register(flags)
	l.latencyOptions.register(flags)
	if err := flags.Parse(arguments[3:]); err != nil {
		return err
	}
	if min(l.size, l.clients, l.perRequest) < 1 || l.rate < 0 {
		return errors.New("-size, -clients and -per-request must be positive, and -rate must not be negative")
	}
	if l.transactionVersion != 1 && l.transactionVersion != 2 {
		return errors.New("-transaction-version must be 1 or 2")
	}
	l.value = make([]byte, l.size)
	rand.New(rand.NewSource(1)).Read(l.value)
	ctx, cancel := context.WithTimeout(context.Background(), loadTimeout)
	defer cancel()
	admin, err := l.connect()
	if err != nil {
		return err
	}
	defer admin.Close()
	result, err := actions[arguments[0]](ctx, kadm.NewClient(admin))
	if err != nil {
		return fmt.Errorf("%s %s: %w", arguments[0], l.topic, err)
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

func (l *load) connect(options ...kgo.Opt) (*kgo.Client, error) {
	encryption, err := tlsOfEnvironment()
	if err != nil {
		return nil, err
	}
	if token := os.Getenv("KAFKA_TOKEN"); token != "" {
		options = append(options, kgo.SASL(oauth.Auth{Token: token}.AsMechanism()))
	}
	if l.spread {
		options = append(options, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	}
	if l.host != "" {
		options = append(options, kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			_, port, err := net.SplitHostPort(address)
			if err != nil {
				return nil, err
			}
			return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort(l.host, port))
		}))
	}
	return kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(l.address), kgo.DialTLSConfig(encryption), kgo.DefaultProduceTopic(l.topic),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		// The default of 5 s would delay the first write to a new topic.
		kgo.MetadataMinAge(50 * time.Millisecond),
	}, options...)...)
}

// create also writes a record to each partition, so that no measurement includes the creation of a log.
func (l *load) create(ctx context.Context, admin *kadm.Client) (loadResult, error) {
	configs := map[string]*string{}
	if l.fsync {
		configs["flush.messages"] = kadm.StringPtr("1")
	}
	if _, err := admin.CreateTopic(ctx, int32(l.partitions), int16(l.replicas), configs, l.topic); err != nil {
		return loadResult{}, err
	}
	client, err := l.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1),
		kgo.RetryBackoffFn(func(int) time.Duration { return 50 * time.Millisecond }))
	if err != nil {
		return loadResult{}, err
	}
	defer client.Close()
	return loadResult{Records: int64(l.partitions)}, client.ProduceSync(ctx, l.recordPerPartition()...).FirstErr()
}

func (l *load) recordPerPartition() (records []*kgo.Record) {
	for partition := range int32(l.partitions) {
		records = append(records, &kgo.Record{Partition: partition, Value: l.value})
	}
	return records
}

func (l *load) delete(ctx context.Context, admin *kadm.Client) (loadResult, error) {
	_, err := admin.DeleteTopic(ctx, l.topic)
	return loadResult{}, err
}

// stored returns the sum of the topic's end offsets.
func (l *load) stored(ctx context.Context, admin *kadm.Client) (int64, error) {
	offsets, err := admin.ListEndOffsets(ctx, l.topic)
	if err == nil && len(offsets[l.topic]) == 0 {
		err = kerr.UnknownTopicOrPartition
	}
	var sum int64
	offsets.Each(func(end kadm.ListedOffset) { sum += end.Offset })
	return sum, errors.Join(err, offsets.Error())
}

// onEachClient runs work on all clients at once, and adds up the record counts that it returns.
func (l *load) onEachClient(options []kgo.Opt, work func(*kgo.Client) (int64, error)) (loadResult, error) {
	var group sync.WaitGroup
	var total atomic.Int64
	failures := make([]error, l.clients)
	began := time.Now()
	for index := range l.clients {
		client, err := l.connect(options...)
		if err != nil {
			return loadResult{}, err
		}
		defer client.Close()
		group.Go(func() {
			count, err := work(client)
			total.Add(count)
			failures[index] = err
		})
	}
	group.Wait()
	return loadResult{Records: total.Load(), Seconds: time.Since(began).Seconds()}, errors.Join(failures...)
}

// produce fails unless every record is acknowledged and the end offsets advance by their number.
func (l *load) produce(ctx context.Context, admin *kadm.Client) (loadResult, error) {
	before, err := l.stored(ctx, admin)
	if err != nil {
		return loadResult{}, err
	}
	var options []kgo.Opt
	if l.window > 0 {
		options = append(options, kgo.ProducerLinger(0))
	}
	if l.batchBytes > 0 {
		options = append(options, kgo.ProducerBatchMaxBytes(int32(l.batchBytes)))
	}
	var isOver atomic.Bool
	time.AfterFunc(time.Duration(l.seconds*float64(time.Second)), func() { isOver.Store(true) })
	result, err := l.onEachClient(options, func(client *kgo.Client) (int64, error) {
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
		window := make(chan struct{}, l.window)
		onDelivery := func(_ *kgo.Record, err error) {
			if err != nil {
				fail(err)
			}
			if l.window > 0 {
				<-window
			}
		}
		var sent int64
		for share := l.records / int64(l.clients); sent == 0 || sent < share && !isOver.Load(); sent++ {
			if l.window > 0 {
				window <- struct{}{}
			}
			client.Produce(ctx, &kgo.Record{Value: l.value}, onDelivery)
		}
		return sent, errors.Join(client.Flush(ctx), context.Cause(ctx))
	})
	if err != nil {
		return result, err
	}
	after, err := l.stored(ctx, admin)
	if err == nil && after-before != result.Records {
		err = fmt.Errorf("%d records were acknowledged, but the end offsets advanced by %d", result.Records, after-before)
	}
	return result, err
}

// consume fails unless each client reads every offset once, in order, with a value of the expected size.
func (l *load) consume(ctx context.Context, admin *kadm.Client) (loadResult, error) {
	stored, err := l.stored(ctx, admin)
	if err != nil {
		return loadResult{}, err
	}
	return l.onEachClient([]kgo.Opt{kgo.ConsumeTopics(l.topic)}, func(client *kgo.Client) (count int64, err error) {
		next := map[int32]int64{}
		for count < stored && err == nil {
			fetches := client.PollFetches(ctx)
			err = fetches.Err()
			fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
				offset := next[partition.Partition]
				for _, record := range partition.Records {
					if err == nil && (record.Offset != offset || len(record.Value) != l.size) {
						err = fmt.Errorf("partition %d: got offset %d with %d bytes, want offset %d with %d bytes",
							record.Partition, record.Offset, len(record.Value), offset, l.size)
					}
					offset++
				}
				next[partition.Partition] = offset
				count += int64(len(partition.Records))
			})
		}
		return count, err
	})
}
