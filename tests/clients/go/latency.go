package main

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// Without a rate, the producers are at most this many records ahead of the consumers.
	unreadMax = 20_000
	// A backlog is drained once the consumers are fewer records behind.
	drainedBacklog = 1000
)

type latencyOptions struct {
	rate, members   int
	untilEOF        bool
	warmUp, backlog time.Duration
}

func (o *latencyOptions) register(flags *flag.FlagSet) {
	flags.IntVar(&o.rate, "rate", 500, "latency: records per second over all clients (0: as many as the consumers read)")
	flags.IntVar(&o.members, "members", 0, "latency: use the OpenMessaging Benchmark's client settings, and a group of this size")
	flags.BoolVar(&o.untilEOF, "until-eof", false, "latency: print an empty line after the warm-up, and stop at the end of standard input")
	flags.DurationVar(&o.warmUp, "warm-up", 0, "latency: send for this time before -seconds, and do not measure those records")
	flags.DurationVar(&o.backlog, "backlog", 0, "latency: pause the consumers for this time after the warm-up")
}

// timedRecord has the times of one record, since the start of the schedule.
type timedRecord struct {
	due, sent, acknowledged, received time.Duration
	partition                         int32
	offset                            int64
}

// schedule is one run of `latency`. The key of a record is its index.
type schedule struct {
	*load
	began                    time.Time
	timed                    []timedRecord
	sentCount, receivedCount atomic.Int64
	isOver                   atomic.Bool
	// The lock guards `drained`, and the fields that consumers write in `timed`.
	lock    sync.Mutex
	drained time.Duration
}

// latency measures the time until a record's acknowledgement, and until a consumer has it. Both count from the time at
// which the record was due, so a stall counts for every record that it delays. It fails unless each is stored once.
func (l *load) latency(ctx context.Context, admin *kadm.Client) (loadResult, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	producers, consumers, err := l.latencyClients(ctx, admin)
	for _, client := range append(producers, consumers...) {
		defer client.Close()
	}
	if err != nil {
		return loadResult{}, err
	}
	count := l.records
	if l.rate > 0 {
		count = max(1, int64(l.seconds*float64(l.rate))) + int64(l.warmUp.Seconds()*float64(l.rate))
	}
	s := &schedule{load: l, timed: make([]timedRecord, count), began: time.Now()}
	for _, consumer := range consumers {
		go func() { fail(s.receive(ctx, consumer)) }()
	}
	if l.untilEOF {
		time.AfterFunc(l.warmUp, func() {
			fmt.Println()
			_, _ = io.Copy(io.Discard, os.Stdin)
			s.isOver.Store(true)
		})
	}
	first := s.send(ctx, fail, producers)
	for _, producer := range producers {
		if err := producer.Flush(ctx); err != nil {
			fail(err)
		}
	}
	for s.receivedCount.Load() < s.sentCount.Load() && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	if ctx.Err() != nil {
		return loadResult{}, fmt.Errorf("%d of %d records were received: %w", s.receivedCount.Load(), s.sentCount.Load(), context.Cause(ctx))
	}
	return s.result(s.timed[first:s.sentCount.Load()])
}

// latencyClients returns connected producers, and consumers that have reached the end of the topic.
func (l *load) latencyClients(ctx context.Context, admin *kadm.Client) (producers, consumers []*kgo.Client, err error) {
	producing, consuming := []kgo.Opt{kgo.ProducerLinger(0)}, []kgo.Opt{kgo.ConsumeTopics(l.topic)}
	if l.members > 0 {
		// The buffer and the partitioner are like the Java client's for records without a key.
		producing = []kgo.Opt{
			kgo.ProducerLinger(time.Millisecond), kgo.ProducerBatchMaxBytes(1 << 20), kgo.MaxBufferedRecords(32 << 20 / l.size),
			kgo.RecordPartitioner(kgo.UniformBytesPartitioner(1<<20, true, false, nil)),
		}
		consuming = append(consuming, kgo.ConsumerGroup(l.topic), kgo.DisableAutoCommit(), kgo.Balancers(kgo.RangeBalancer()))
	}
	for range l.clients {
		producer, err := l.connect(producing...)
		if err == nil {
			producers = append(producers, producer)
			err = producer.ProduceSync(ctx, &kgo.Record{Value: l.value}).FirstErr()
		}
		if err != nil {
			return producers, consumers, err
		}
	}
	for range max(1, l.members) {
		consumer, err := l.connect(consuming...)
		if err != nil {
			return producers, consumers, err
		}
		consumers = append(consumers, consumer)
	}
	for l.members > 0 && ctx.Err() == nil {
		groups, _ := admin.DescribeGroups(ctx, l.topic)
		if group := groups[l.topic]; group.State == "Stable" && len(group.Members) == l.members {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	unread, err := l.stored(ctx, admin)
	for turn := 0; unread > 0 && err == nil; turn++ {
		brief, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
		unread, err = unread-int64(consumers[turn%len(consumers)].PollFetches(brief).NumRecords()), ctx.Err()
		cancel()
	}
	return producers, consumers, err
}

// send produces the records, and returns the index of the first one after the warm-up.
func (s *schedule) send(ctx context.Context, fail context.CancelCauseFunc, producers []*kgo.Client) (first int) {
	end := s.warmUp + time.Duration(s.seconds*float64(time.Second))
	for index := range s.timed {
		timed := &s.timed[index]
		for s.rate == 0 && s.receivedCount.Load()+unreadMax <= int64(index) && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		if timed.due = time.Since(s.began); s.rate > 0 {
			timed.due = time.Duration(index) * time.Second / time.Duration(s.rate)
		}
		if first < index && (end <= timed.due || s.isOver.Load()) || ctx.Err() != nil {
			break
		}
		if timed.due < s.warmUp {
			first = index + 1
		}
		for timed.sent = time.Since(s.began); timed.sent < timed.due; timed.sent = time.Since(s.began) {
			// time.Sleep would be up to a millisecond late.
			left := syscall.NsecToTimespec(int64(timed.due - timed.sent))
			_ = syscall.Nanosleep(&left, nil)
		}
		s.sentCount.Add(1)
		record := &kgo.Record{Key: binary.BigEndian.AppendUint64(nil, uint64(index)), Value: s.value}
		producers[index%len(producers)].Produce(ctx, record, func(_ *kgo.Record, err error) {
			if timed.acknowledged = time.Since(s.began); err != nil {
				fail(err)
			}
		})
	}
	return first
}

// receive reads until it fails. A group's member commits after each poll, unless its last commit is in flight.
func (s *schedule) receive(ctx context.Context, consumer *kgo.Client) error {
	var isCommitting atomic.Bool
	for {
		if now := time.Since(s.began); s.warmUp <= now {
			time.Sleep(s.warmUp + s.backlog - now)
		}
		fetches := consumer.PollFetches(ctx)
		// After a failover, a member joins again and receives its uncommitted records again.
		var rejoins *kgo.ErrGroupSession
		if err := fetches.Err(); err != nil && !errors.As(err, &rejoins) {
			return err
		}
		if err := s.record(fetches); err != nil {
			return err
		}
		if s.members > 0 && isCommitting.CompareAndSwap(false, true) {
			go func() {
				_ = consumer.CommitUncommittedOffsets(ctx)
				isCommitting.Store(false)
			}()
		}
	}
}

// record stores the time at which each record was first received.
func (s *schedule) record(fetches kgo.Fetches) error {
	now := time.Since(s.began)
	s.lock.Lock()
	defer s.lock.Unlock()
	for record := range fetches.RecordsAll() {
		// Only the records that precede the schedule have no key.
		if record.Key == nil {
			continue
		}
		if len(record.Key) != 8 || uint64(s.sentCount.Load()) <= binary.BigEndian.Uint64(record.Key) {
			return fmt.Errorf("partition %d: unexpected record at offset %d", record.Partition, record.Offset)
		}
		timed := &s.timed[binary.BigEndian.Uint64(record.Key)]
		if timed.received == 0 {
			timed.received, timed.partition, timed.offset = now, record.Partition, record.Offset
			s.receivedCount.Add(1)
		} else if timed.partition != record.Partition || timed.offset != record.Offset {
			return fmt.Errorf("partition %d: duplicate record at offset %d", record.Partition, record.Offset)
		}
	}
	if s.drained == 0 && s.warmUp+s.backlog <= now && s.sentCount.Load()-s.receivedCount.Load() < drainedBacklog {
		s.drained = now
	}
	return nil
}

func (s *schedule) result(measured []timedRecord) (loadResult, error) {
	if len(measured) == 0 {
		return loadResult{}, errors.New("the warm-up has used all records; raise -records")
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	result := loadResult{int64(len(measured)), (time.Since(s.began) - measured[0].due).Seconds(), map[string]float64{}}
	for prefix, span := range map[string]func(timedRecord) time.Duration{
		"":      func(it timedRecord) time.Duration { return it.received - it.due },
		"ack_":  func(it timedRecord) time.Duration { return it.acknowledged - it.due },
		"sent_": func(it timedRecord) time.Duration { return it.received - it.sent },
	} {
		milliseconds := make([]float64, len(measured))
		for index, timed := range measured {
			milliseconds[index] = span(timed).Seconds() * 1000
		}
		result.addPercentiles(prefix, milliseconds)
	}
	if s.backlog > 0 {
		result.Figures["drain_s"] = (s.drained - s.warmUp - s.backlog).Seconds()
	}
	return result, nil
}
