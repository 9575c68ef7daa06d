package burst

import (
	"flag"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var (
	burstLength = flag.Duration("for", 30*time.Second, "how long the long burst lasts; the other phases are shares of that")
	drainLimit  = flag.Duration("drain", 5*time.Minute, "how long the jobs and the outbox may need afterwards")
	handlerTime = flag.Duration("hold", 0, "how long each handler waits in its transaction")
)

const (
	pods            = 2
	capacityCallers = 32 // in each pod

	burstLoad = 3.0 // times the capacity
	calmLoad  = 0.7 // before and after a burst
)

// BenchmarkBurst first finds a database's capacity. Then it sends a long burst from clients that give up, and a short
// one from clients that also retry. Each request gets a goroutine, as with net/http.
func BenchmarkBurst(b *testing.B) {
	for _, backend := range []struct {
		name   string
		create func(*testing.B) database
	}{{"sqlite", onSQLite}, {"postgres", onPostgres}, {"mongo", onMongo}, {"mongo-client", onMongoClient}} {
		b.Run(backend.name, func(b *testing.B) {
			var capacity float64
			b.Run("capacity", func(b *testing.B) {
				capacity = newShop(b, backend.create(b)).findCapacity()
				b.ReportMetric(capacity, "answers/s")
			})
			if capacity == 0 {
				b.Skip("the capacity is not measured")
			}
			b.Run("timeout", func(b *testing.B) { newShop(b, backend.create(b)).measureBurst(capacity) })
			b.Run("retries", func(b *testing.B) { newShop(b, backend.create(b)).measureRecovery(capacity) })
		})
	}
}

// A shop is the pods on one database.
type shop struct {
	b        *testing.B
	database database
	books    books
	pods     [pods]pod
	orders   atomic.Int64   // the last number
	requests sync.WaitGroup // the clients, and the handlers that have outlasted theirs
	over     chan struct{}  // is closed when the clients need not retry any more
}

func newShop(b *testing.B, d database) *shop {
	s := &shop{b: b, database: d, over: make(chan struct{})}
	for i := range s.pods {
		s.pods[i] = d.startPod(&s.books)
	}
	for i := range s.pods { // the first requests create the queue, the kind and the outbox
		s.order(i)
	}
	s.checkBooks()
	return s
}

// findCapacity returns the answers per second of callers that each wait for their answer. It leaves out a warm-up.
func (s *shop) findCapacity() float64 {
	from := time.Now().Add(*burstLength / 15)
	until := from.Add(*burstLength / 4)
	for caller := range pods * capacityCallers {
		s.requests.Go(func() {
			for time.Now().Before(until) {
				s.order(caller % pods)
			}
		})
	}
	s.requests.Wait()
	must(s.b, s.books.lastError)
	capacity, _ := s.books.answers.during(from, until)
	return capacity
}

// measureBurst reports what clients with a timeout get in a long burst, and what the jobs and the outbox do meanwhile.
// The rates leave out the first third, in which the queue is still filling.
func (s *shop) measureBurst(capacity float64) {
	s.arrive(calmLoad*capacity, *burstLength/15, 0)
	waits := s.database.poolWaits
	if waits != nil {
		waits.takeMean()
	}
	began, until := s.arrive(burstLoad*capacity, *burstLength, 0)
	if waits != nil {
		s.b.ReportMetric(waits.takeMean().Seconds()*1000, "pool-wait-ms")
	}
	s.finish()

	from := began.Add(*burstLength / 3)
	answers, _ := s.books.answers.during(from, until)
	jobs, _ := s.books.jobs.during(from, until)
	messages, _ := s.books.messages.during(from, until)
	_, jobsGap := s.books.jobs.during(began, until)
	_, messagesGap := s.books.messages.during(began, until)
	s.b.ReportMetric(answers, "answers/s")
	s.b.ReportMetric(answers/capacity, "of-capacity")
	s.b.ReportMetric(jobs, "jobs/s")
	s.b.ReportMetric(messages, "messages/s")
	s.b.ReportMetric(max(jobsGap, messagesGap).Seconds(), "stall-s")
}

// measureRecovery reports how clients that retry are served after a short burst, in the last sixth of a period as long
// as the long burst. It compares the answers with the new clients that arrive meanwhile, and with all attempts.
func (s *shop) measureRecovery(capacity float64) {
	calm := calmLoad * capacity
	s.arrive(calm, *burstLength/15, maxRetries)
	s.arrive(burstLoad*capacity, *burstLength/6, maxRetries)
	s.arrive(calm, *burstLength*5/6, maxRetries)
	from, until := s.arrive(calm, *burstLength/6, maxRetries)
	s.arrive(calm, clientTimeout, maxRetries) // the last attempts must end under the same load
	s.finish()

	answers, _ := s.books.answers.during(from, until)
	s.b.ReportMetric(answers/calm, "of-arrivals")
	s.b.ReportMetric(s.books.answeredShare(from, until), "of-attempts")
}

// finish waits for all requests, checks the books, and reports the errors and the repeated effects.
func (s *shop) finish() {
	close(s.over)
	s.requests.Wait()
	s.checkBooks()
	_, jobRepeats := s.books.jobs.totals()
	_, messageRepeats := s.books.messages.totals()
	s.b.ReportMetric(float64(s.books.failures), "other-errors")
	s.b.ReportMetric(float64(jobRepeats+messageRepeats), "repeats")
	if s.books.lastError != nil {
		s.b.Log("the last other error:", s.books.lastError)
	}
}

// checkBooks waits for the jobs and the outbox, and fails if an order's row, job or message is lost. A doubled row
// makes it fail too, because the ledgers count each order once. An order whose client has left can have a row.
func (s *shop) checkBooks() {
	rows := s.database.countOrders()
	if answers, _ := s.books.answers.totals(); rows < answers {
		s.b.Errorf("%d rows for %d answers", rows, answers)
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
