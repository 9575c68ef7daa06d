package stack_test

import (
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"path"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A tripCounter is a proxy that counts how often a client sends after the server has answered.
type tripCounter struct {
	trips      atomic.Int64
	isAnswered atomic.Bool
}

type writerFunc func()

func (f writerFunc) Write(b []byte) (int, error) {
	f()
	return len(b), nil
}

func (c *tripCounter) noteRequest() {
	if c.isAnswered.Swap(false) {
		c.trips.Add(1)
	}
}

func (c *tripCounter) noteAnswer() { c.isAnswered.Store(true) }

// listen returns the proxy's address.
func (c *tripCounter) listen(t *testing.T, target string) string {
	listener, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	forward := func(to, from net.Conn, note writerFunc) {
		_, _ = io.Copy(io.MultiWriter(note, to), from)
		_ = to.Close()
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", target)
			if err != nil {
				_ = client.Close()
				return
			}
			go forward(server, client, c.noteRequest)
			go forward(client, server, c.noteAnswer)
		}
	}()
	return listener.Addr().String()
}

var typedShipping = occurrence.Define[int]("ship-typed", occurrence.JobOptions{})

// bench/README.md lists these numbers. lib/pq takes two round trips for a statement with parameters.
func TestRoundTripsOfDrivers(t *testing.T) {
	want := map[string]int{"OpenDB": 3, "otelsql_on_Connector": 5, "pgx": 8, "otelsql": 8, "pq": 22, "pgdriver": 16, "wrapped": 18}
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		var counter tripCounter
		dsn := urlOf(t, s.at)
		dsn.Host = counter.listen(t, dsn.Host)
		db := s.db.OnSQL(openHandle(t, open, dsn))
		fewest := math.MaxInt // the first messages prepare statements, and any can meet the ping of an idle connection
		for n := range 12 {
			counter.trips.Store(0)
			_, err := once.Do(t.Context(), db, message(fmt.Sprint(n)), func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
				if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders VALUES ($1)", fmt.Sprint(n)); err != nil {
					return 0, err
				}
				_, err := typedShipping.Record(ctx, tx, n, nil)
				return n, err
			})
			require.NoError(t, err)
			fewest = min(fewest, int(counter.trips.Load()))
		}
		assert.Equal(t, want[path.Base(t.Name())], fewest)
	})
}

func TestDriversTellDuplicatesAndConflictsOfDeferredJobs(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		messages := 0
		handle := func(record func(context.Context, *postgres.SQLTx) (bool, error)) (bool, error) {
			messages++
			return once.Do(t.Context(), s.db.OnSQL(s.handle), message(fmt.Sprint(messages)), record)
		}
		for n, id := range []string{"a", "b", "c", "d", "d"} {
			isDuplicate, err := handle(func(ctx context.Context, tx *postgres.SQLTx) (bool, error) {
				job, err := typedShipping.Record(ctx, tx, 1, &occurrence.RecordOptions{ID: id})
				if err != nil {
					return false, err
				}
				return job.AlreadyRecorded, tx.Record(ctx, "ship", "untyped "+id, 1)
			})
			require.NoError(t, err)
			assert.Equal(t, n == 4, isDuplicate)
		}
		_, err := handle(func(ctx context.Context, tx *postgres.SQLTx) (bool, error) {
			return false, tx.Record(ctx, "ship", "untyped d", 2)
		})
		require.ErrorAs(t, err, new(*occurrence.IDConflictError))
		var jobs int
		require.NoError(t, s.handle.QueryRowContext(t.Context(), "SELECT count(*) FROM occurrences").Scan(&jobs))
		assert.Equal(t, 8, jobs)
	})
}
