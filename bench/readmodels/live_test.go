package readmodels

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/bench/internal/meter"
)

const (
	liveModels   = 5
	liveCarts    = 50
	liveInterval = time.Second / 20 // between two commands

	// The meter needs the server on this machine, so the time of a row comes from the same clock as that of its command.
	createLiveSales = "CREATE TABLE live_sales (model int, cart text, cents int, inserted_at timestamptz DEFAULT clock_timestamp())"
	insertLiveSale  = "INSERT INTO live_sales VALUES ($1, $2, $3)"
)

// A liveService takes commands, and has read models that insert a row into live_sales for each event.
type liveService struct {
	send   func(ctx context.Context, cart string) error
	models []func(ctx context.Context) error // each runs until ctx ends
}

// BenchmarkLive measures what a command costs on Postgres, together with five read models that follow it, if commands
// arrive one by one. Each side runs alone in a new database, and nothing else may use the server.
// Run it with -benchtime 1x.
func BenchmarkLive(b *testing.B) {
	for _, side := range []struct {
		name string
		open func(b *testing.B, d database) liveService
	}{
		{"NewTx", openLiveNewTx},
		{"hallgren", openLiveHallgren},
		{"NewTxPages", openLiveNewTxPages},
	} {
		b.Run(side.name, func(b *testing.B) {
			d := newDatabase(b, "postgres")
			d.exec(b, createLiveSales)
			measureLive(b, d.meter, side.open(b, d))
		})
	}
}

func measureLive(b *testing.B, server *meter.Postgres, service liveService) {
	ctx, stop := context.WithCancel(b.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	for _, run := range service.models {
		running.Go(func() {
			if err := run(ctx); ctx.Err() == nil {
				b.Errorf("a read model has stopped: %v", err)
			}
		})
	}

	// The warm-up creates the carts, opens the connections, and prepares the statements.
	load := liveLoad{server: server, service: service}
	load.send(b, max(scaled(liveCarts), 1))
	warmUp := len(load.sentAt)
	commands := scaled(5 * liveCarts)
	first := readLiveCosts(b, server)
	load.send(b, commands)
	last := readLiveCosts(b, server)
	stop()
	running.Wait()

	b.ReportMetric(0, "ns/op") // it would count the set-up
	b.ReportMetric(float64(last.roundTrips-first.roundTrips)/float64(commands), "trips")
	b.ReportMetric(float64((last.server-first.server).Microseconds())/float64(commands), "server-µs")
	b.ReportMetric(float64((last.client-first.client).Microseconds())/float64(commands), "client-µs")
	b.ReportMetric(percentile(load.readLags(b, warmUp), 50), "ms-p50")
}

// liveCosts are the totals at one moment.
type liveCosts struct {
	roundTrips     int64
	server, client time.Duration
}

func readLiveCosts(b *testing.B, server *meter.Postgres) liveCosts {
	serverTime, err := server.ServerTime()
	must(b, err)
	return liveCosts{roundTrips: roundTrips.Load(), server: serverTime, client: meter.OwnTime()}
}

// A liveLoad sends commands to the carts in round-robin, so command n is for cart n % liveCarts.
type liveLoad struct {
	server  *meter.Postgres
	service liveService
	sentAt  []time.Time // of each command
}

// send sends commands at a steady rate, and waits until all read models have their rows.
func (l *liveLoad) send(b *testing.B, commands int) {
	ticks := time.NewTicker(liveInterval)
	defer ticks.Stop()
	for range commands {
		cart := cartID(len(l.sentAt) % liveCarts)
		l.sentAt = append(l.sentAt, time.Now())
		must(b, l.service.send(b.Context(), cart))
		<-ticks.C
	}
	for deadline := time.Now().Add(time.Minute); ; <-ticks.C {
		var rows int
		must(b, l.server.Conn.QueryRow(b.Context(), "SELECT count(*) FROM live_sales").Scan(&rows))
		if rows >= liveModels*len(l.sentAt) {
			return
		}
		if time.Now().After(deadline) {
			b.Fatalf("%d read models have only %d rows for %d events", liveModels, rows, len(l.sentAt))
		}
	}
}

// readLags returns the milliseconds from the start of each command after the warm-up until each of its rows was
// inserted. It fails unless every read model has exactly one row for each command.
func (l *liveLoad) readLags(b *testing.B, warmUp int) (millis []float64) {
	const selectTimes = "SELECT array_agg(inserted_at ORDER BY inserted_at) FROM live_sales WHERE model = $1 AND cart = $2"
	var failures error
	for model := range liveModels {
		for cart := range liveCarts {
			var insertedAt []time.Time
			must(b, l.server.Conn.QueryRow(b.Context(), selectTimes, model, cartID(cart)).Scan(&insertedAt))
			events := (len(l.sentAt) - cart + liveCarts - 1) / liveCarts
			if len(insertedAt) != events {
				err := fmt.Errorf("model %d has %d rows for the %d events of cart %d", model, len(insertedAt), events, cart)
				failures = errors.Join(failures, err)
				continue
			}
			for i, at := range insertedAt {
				if command := cart + i*liveCarts; command >= warmUp {
					millis = append(millis, 1000*at.Sub(l.sentAt[command]).Seconds())
				}
			}
		}
	}
	must(b, failures)
	return millis
}
