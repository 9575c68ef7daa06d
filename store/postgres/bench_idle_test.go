package postgres_test

import (
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// BenchmarkIdleService counts what a service without work asks of its database, for bench/README.md. An iteration is a second.
func BenchmarkIdleService(b *testing.B) {
	b.Run("defaults", func(b *testing.B) { benchmarkIdle(b, app.Both, false) })
	b.Run("PollOnly", func(b *testing.B) { benchmarkIdle(b, app.Both, true) })
	b.Run("web", func(b *testing.B) { benchmarkIdle(b, app.Web, false) })
}

func benchmarkIdle(b *testing.B, role app.Role, pollOnly bool) {
	var statements, roundTrips atomic.Int64
	w := &wire{before: func(sent []byte) bool {
		roundTrips.Add(1)
		statements.Add(countStatements(sent))
		return false
	}}
	dsn := suiteDatabase(b, serverDSN(b))
	db, err := postgres.New(b.Context(), w.pool(b, setting(dsn, "pool_max_conns", "20")), &postgres.Options{PollOnly: pollOnly})
	require.NoError(b, err)
	defer func() { assert.NoError(b, db.Close()) }()
	nowhere := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
	service := app.New(db, app.Options{Role: role, Publisher: nowhere, Keep: 30 * 24 * time.Hour})
	invoiceJob.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	ctx, stop := context.WithCancel(b.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(b, service.Run(ctx)) })
	defer running.Wait()
	defer stop()

	time.Sleep(2 * time.Second) // the start is not counted
	statements.Store(0)
	roundTrips.Store(0)
	for b.Loop() {
		time.Sleep(time.Second)
	}
	b.ReportMetric(float64(statements.Load())/b.Elapsed().Minutes(), "statements/min")
	b.ReportMetric(float64(roundTrips.Load())/b.Elapsed().Minutes(), "roundtrips/min")
	var connections int
	require.NoError(b, adminQuery(dsn, &connections, "SELECT count(*) "+otherSessions))
	b.ReportMetric(float64(connections), "connections")
}

// countStatements counts the messages Query and Execute. A message has a type, and then its length without the type.
func countStatements(sent []byte) (n int64) {
	for len(sent) >= 5 {
		if sent[0] == 'Q' || sent[0] == 'E' {
			n++
		}
		sent = sent[min(len(sent), 1+int(binary.BigEndian.Uint32(sent[1:]))):]
	}
	return n
}
