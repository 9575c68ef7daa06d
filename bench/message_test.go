package bench

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"testing"
	"time"
)

const (
	messageTurns    = 7   // of each side; the result is their median
	invoiceHandlers = 16  // that a worker runs at the same time
	warmUpMessages  = 120 // of each caller, which open connections, and prepare and plan statements

	createShop = `CREATE TABLE orders (id text PRIMARY KEY); CREATE TABLE invoices (id text PRIMARY KEY);
		CREATE TABLE inbox (id text PRIMARY KEY, answer text)`
	insertOrder   = "INSERT INTO orders VALUES ($1)"
	insertInvoice = "INSERT INTO invoices VALUES ($1)"
	insertInbox   = "INSERT INTO inbox VALUES ($1, $2) ON CONFLICT DO NOTHING"
)

// A shop is one side: this library, or a unique key with River.
type shop struct {
	// handle stores a message's answer, its order and the job for its invoice in one transaction.
	handle func(ctx context.Context, id string) error
	// work runs a worker until ctx ends. It writes each invoice and completes its job in one transaction,
	// whose result it passes to done.
	work func(ctx context.Context, done func(error)) error
}

// BenchmarkMessage handles messages as in the README, beside a table with a unique key and River's InsertTx.
// "answered" ends with the last message's commit. In "completed" a worker runs, too, and it ends with the last job's commit.
func BenchmarkMessage(b *testing.B) {
	b.Run("answered", func(b *testing.B) { compareShops(b, timeAnswers) })
	b.Run("completed", func(b *testing.B) { compareShops(b, timeCompletions) })
}

// A shopTimer returns how long a shop takes for n messages.
type shopTimer func(b *testing.B, s shop, callers, n int) time.Duration

func compareShops(b *testing.B, timeShop shopTimer) {
	for _, database := range []struct {
		name  string
		isFar bool
		open  func(*testing.B) (this, peer shop)
	}{
		{"sqlite", false, sqliteShops},
		{"postgres", false, func(b *testing.B) (this, peer shop) { return postgresShops(b, 0) }},
		{"postgres+1ms", true, func(b *testing.B) (this, peer shop) { return postgresShops(b, time.Millisecond) }},
	} {
		for _, callers := range []int{1, callers} {
			b.Run(fmt.Sprintf("%s/callers=%d", database.name, callers), func(b *testing.B) {
				this, peer := database.open(b)
				timeShop(b, this, callers, min(b.N, warmUpMessages*callers))
				timeShop(b, peer, callers, min(b.N, warmUpMessages*callers))
				turns := min(b.N, messageTurns)
				n := b.N / turns
				if database.isFar && callers == 1 { // all its time is waiting, which varies little
					n = max(n/5, 1)
				}
				var rates, peerRates, ratios []float64
				for range turns {
					rate := float64(n) / timeShop(b, this, callers, n).Seconds()
					peerRate := float64(n) / timeShop(b, peer, callers, n).Seconds()
					rates = append(rates, rate)
					peerRates = append(peerRates, peerRate)
					ratios = append(ratios, rate/peerRate)
				}
				b.ReportMetric(0, "ns/op") // it would count both sides
				b.ReportMetric(median(rates), "messages/s")
				b.ReportMetric(median(peerRates), "peer/s")
				b.ReportMetric(median(ratios), "x-river")
			})
		}
	}
}

func median(all []float64) float64 { return slices.Sorted(slices.Values(all))[len(all)/2] }

func timeAnswers(b *testing.B, s shop, callers, n int) time.Duration {
	took := timeCallers(b, callers, n, func(int) error { return s.handle(b.Context(), rand.Text()) })
	if b.Failed() {
		b.FailNow()
	}
	return took
}

// timeCompletions stops its worker at the end, which would else poll during the other side's turn.
func timeCompletions(b *testing.B, s shop, callers, n int) time.Duration {
	ctx, stop := context.WithCancelCause(b.Context())
	completed := make(chan struct{}, n)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		stop(s.work(ctx, func(err error) {
			if err != nil {
				stop(err)
				return
			}
			completed <- struct{}{}
		}))
	}()
	defer func() {
		stop(nil)
		<-stopped
	}()
	complete := func(n int) {
		timeAnswers(b, s, callers, n)
		for range n {
			select {
			case <-completed:
			case <-ctx.Done():
				b.Fatal(context.Cause(ctx))
			}
		}
	}
	complete(1) // the worker's start does not count
	started := time.Now()
	complete(n)
	return time.Since(started)
}
