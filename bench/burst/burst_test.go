package burst

import (
	"context"
	"flag"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var (
	burstLength = flag.Duration("for", time.Minute, "how long the burst lasts; the other phases are shares of that")
	drainLimit  = flag.Duration("drain", 5*time.Minute, "how long the jobs and the outbox may need afterwards")
)

const (
	pods           = 2
	limitedCallers = 64 // in each pod

	burstLoad = 3.0  // times the capacity
	calmLoad  = 0.25 // before and after the burst
)

// BenchmarkBurst first finds a database's capacity. Then it sends the same burst to pods that turn away what exceeds
// 64 callers, and to pods that give each request a goroutine, as net/http does.
func BenchmarkBurst(b *testing.B) {
	for _, backend := range []struct {
		name   string
		create func(*testing.B) database
	}{{"sqlite", onSQLite}, {"postgres", onPostgres}, {"mongo", onMongo}, {"mongo-client", onMongoClient}} {
		b.Run(backend.name, func(b *testing.B) {
			var capacity, limited float64
			b.Run("capacity", func(b *testing.B) {
				capacity = newShop(b, backend.create(b)).findCapacity()
				b.ReportMetric(capacity, "answers/s")
			})
			if capacity == 0 {
				b.Skip("the capacity is not measured")
			}
			b.Run("limited", func(b *testing.B) {
				limited = newShop(b, backend.create(b)).measureBurst(capacity, limitedCallers)
			})
			b.Run("unlimited", func(b *testing.B) {
				unlimited := newShop(b, backend.create(b)).measureBurst(capacity, 0)
				if limited > 0 {
					b.ReportMetric(unlimited/limited, "of-limited")
				}
			})
		})
	}
}

// A shop is the pods on one database.
type shop struct {
	b        *testing.B
	database database
	books    books
	pods     [pods]pod
	callers  [pods]atomic.Int64 // the requests under way
	orders   atomic.Int64       // the last number
	requests sync.WaitGroup
}

func newShop(b *testing.B, d database) *shop {
	s := &shop{b: b, database: d}
	for i := range s.pods {
		s.pods[i] = d.startPod(&s.books)
	}
	for i := range s.pods { // the first requests create the queue, the kind and the outbox
		s.request(i)
	}
	s.checkBooks()
	return s
}

// request sends a new order to a pod. Its context has no deadline, like that of a request of net/http.
func (s *shop) request(pod int) {
	number := int(s.orders.Add(1))
	s.books.serve(number, func() error { return s.pods[pod](context.Background(), number) })
}

// findCapacity returns the answers per second of callers that each wait for their answer. It leaves out a warm-up.
func (s *shop) findCapacity() float64 {
	from := time.Now().Add(*burstLength / 30)
	until := from.Add(*burstLength / 8)
	for caller := range pods * limitedCallers {
		s.requests.Go(func() {
			for time.Now().Before(until) {
				s.request(caller % pods)
			}
		})
	}
	s.requests.Wait()
	must(s.b, s.books.lastError)
	capacity, _ := s.books.answers.during(from, until)
	return capacity
}

// arrive lets requests arrive at a steady rate, and doesn't wait for their answers. If maxCallers is positive, a pod
// turns away what exceeds that number.
func (s *shop) arrive(perSecond float64, length time.Duration, maxCallers int64) (from, until time.Time) {
	from = time.Now()
	for n := range int(perSecond * length.Seconds()) {
		time.Sleep(time.Until(from.Add(time.Duration(float64(n) / perSecond * float64(time.Second)))))
		pod := n % pods
		if maxCallers > 0 && s.callers[pod].Load() >= maxCallers {
			continue
		}
		s.callers[pod].Add(1)
		s.requests.Go(func() {
			defer s.callers[pod].Add(-1)
			s.request(pod)
		})
	}
	return from, time.Now()
}

// measureBurst reports the figures of one burst, and returns its answers per second.
func (s *shop) measureBurst(capacity float64, maxCallers int64) float64 {
	calmFrom, calmUntil := s.arrive(calmLoad*capacity, *burstLength/20, maxCallers)
	waits := s.database.poolWaits
	if waits != nil {
		waits.takeMean()
	}
	from, until := s.arrive(burstLoad*capacity, *burstLength, maxCallers)
	if waits != nil {
		s.b.ReportMetric(waits.takeMean().Seconds()*1000, "pool-wait-ms")
	}
	normal, _ := s.books.medianLatency(calmFrom, calmUntil)
	recovery := s.awaitRecovery(calmLoad*capacity, normal, maxCallers)
	s.requests.Wait()
	s.checkBooks()

	answers, _ := s.books.answers.during(from, until)
	jobs, jobsGap := s.books.jobs.during(from, until)
	messages, messagesGap := s.books.messages.during(from, until)
	_, jobRepeats := s.books.jobs.totals()
	_, messageRepeats := s.books.messages.totals()
	s.b.ReportMetric(answers, "answers/s")
	s.b.ReportMetric(jobs, "jobs/s")
	s.b.ReportMetric(messages, "messages/s")
	s.b.ReportMetric(max(jobsGap, messagesGap).Seconds(), "stall-s")
	s.b.ReportMetric(recovery.Seconds(), "recovery-s")
	s.b.ReportMetric(float64(s.books.busy), "busy")
	s.b.ReportMetric(float64(s.books.failures), "other-errors")
	s.b.ReportMetric(float64(jobRepeats+messageRepeats), "repeats")
	if s.books.lastError != nil {
		s.b.Log("the last other error:", s.books.lastError)
	}
	return answers
}

// awaitRecovery sends a calm load, and returns how long it takes until the latency is normal. That is the beginning
// of the first three periods in a row whose requests are all answered, with a median of at most three times the normal
// one plus 20 ms. It gives up after the length of a burst, and then returns that.
func (s *shop) awaitRecovery(perSecond float64, normal time.Duration, maxCallers int64) time.Duration {
	const normalPeriods = 3
	began := time.Now()
	var normalSince time.Time
	inARow := 0
	for time.Since(began) < *burstLength {
		from, until := s.arrive(perSecond, *burstLength/60, maxCallers)
		median, hasFailed := s.books.medianLatency(from, until)
		isKeepingUp := float64(s.callers[0].Load()+s.callers[1].Load()) < max(perSecond/4, pods)
		if hasFailed || !isKeepingUp || median > 3*normal+20*time.Millisecond {
			inARow = 0
			continue
		}
		if inARow == 0 {
			normalSince = from
		}
		if inARow++; inARow == normalPeriods {
			return normalSince.Sub(began)
		}
	}
	return *burstLength
}

// checkBooks waits for the jobs and the outbox, and fails if an order's row, job or message is lost or its row is
// doubled. A request that has failed with an unknown outcome can have a row too.
func (s *shop) checkBooks() {
	rows := s.database.countOrders()
	answers, _ := s.books.answers.totals()
	if rows < answers || rows > answers+s.books.failures {
		s.b.Errorf("%d rows for %d answers and %d errors that are not busy", rows, answers, s.books.failures)
	}
	deadline := time.Now().Add(*drainLimit)
	for {
		jobs, _ := s.books.jobs.totals()
		messages, _ := s.books.messages.totals()
		if jobs == rows && messages == rows {
			return
		}
		if time.Now().After(deadline) {
			s.b.Errorf("%d jobs and %d messages for %d rows", jobs, messages, rows)
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}
