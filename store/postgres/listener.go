package postgres

import (
	"context"
	"encoding/hex"
	"hash/fnv"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// How often those who wait for events look: while the store listens, and while it
// does not.
const (
	lookListening = 2 * time.Second
	lookPolling   = 250 * time.Millisecond
)

// How long the listener waits before it connects again: doubling, with each failure.
const (
	firstReconnect   = 500 * time.Millisecond
	longestReconnect = 30 * time.Second
	connectIn        = 10 * time.Second
)

// channel is where the appends of a schema are told of. A schema's name may be as
// long as a channel's.
func channel(schema string) string {
	h := fnv.New128a()
	_, _ = h.Write([]byte("countersign/events/" + schema)) // never fails
	return "countersign_events_" + hex.EncodeToString(h.Sum(nil))
}

// notices are the statements that tell others.
func notices(schema string, told []string) []*statement {
	all := make([]*statement, len(told))
	for i, text := range told {
		all[i] = &statement{text: "SELECT pg_catalog.pg_notify($1::text, $2::text)", args: []any{channel(schema), text}}
	}
	return all
}

// tell tells other processes. That is not a part of any transaction: the server carries out the commits of transactions with notices
// one after another, and would wait for the disk each time.
func (s *Store) tell(told []string) {
	s.teller.Tell(&s.calls, told, func(ctx context.Context, told []string) {
		if conn, err := s.acquireAnswering(ctx); err == nil {
			_ = pgxSession{conn}.run(ctx, notices(s.options.Schema, told)...)
			conn.Release()
		}
	})
}

// A listener hears of the appends of other processes, on a connection of its own
// beside the pool. Nothing depends on it: who waits looks from time to time anyway.
type listener struct {
	start   sync.Once
	hearing atomic.Bool
	hangUp  atomic.Pointer[context.CancelFunc] // ends the current connection
}

// reconnect makes the listener leave its server.
func (l *listener) reconnect() {
	if hangUp := l.hangUp.Load(); hangUp != nil {
		(*hangUp)()
	}
}

// Watch implements [driver.Driver].
func (d database) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	if err := d.enterOutsideBody(ctx); err != nil {
		return 0, err
	}
	defer d.calls.Leave()
	if d.options.PollOnly {
		return lookPolling, nil
	}
	d.listener.start.Do(func() {
		if open := d.calls.EnterAgain(); open != nil {
			go d.listener.run(open, d.Store, heard)
		}
	})
	if d.listener.hearing.Load() {
		return lookListening, nil
	}
	return lookPolling, nil
}

// run listens until the store is closed.
func (l *listener) run(ctx context.Context, s *Store, heard func(string)) {
	defer s.calls.Leave()
	for delay := firstReconnect; ; delay = min(2*delay, longestReconnect) {
		if l.listen(ctx, s, heard) {
			delay = firstReconnect
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay/2 + rand.N(delay/2)):
		}
	}
}

// listen listens until that fails, and reports whether it has worked before.
func (l *listener) listen(ctx context.Context, s *Store, heard func(string)) (worked bool) {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	l.hangUp.Store(&hangUp)
	conn, err := connectBeside(ctx, s.pool)
	if err != nil {
		return false
	}
	defer func() {
		l.hearing.Store(false)
		late, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = conn.Close(late)
	}()
	if !direct(ctx, conn) {
		return false
	}
	if _, err := conn.Exec(ctx, "LISTEN "+channel(s.options.Schema)); err != nil {
		return false
	}
	l.hearing.Store(true)
	heard("") // nobody has told of what came before
	for {
		n, err := conn.WaitForNotification(ctx)
		if err != nil {
			return true
		}
		heard(n.Payload)
	}
}

// connectBeside opens a connection as the pool does.
func connectBeside(ctx context.Context, pool *pgxpool.Pool) (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, connectIn)
	defer cancel()
	config := pool.Config()
	configureFailover(config)
	if config.BeforeConnect != nil {
		if err := config.BeforeConnect(ctx, config.ConnConfig); err != nil {
			return nil, err
		}
	}
	config.ConnConfig.OnNotification = nil // the user's hook would take our notifications
	return pgx.ConnectConfig(ctx, config.ConnConfig)
}

// direct reports whether the connection leads to one server process. Behind a pooler
// that lends one for each transaction, LISTEN would be lost, and left behind on a
// connection of others.
func direct(ctx context.Context, conn *pgx.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, connectIn)
	defer cancel()
	var pid uint32
	err := conn.QueryRow(ctx, "SELECT pg_catalog.pg_backend_pid()").Scan(&pid)
	return err == nil && pid == conn.PgConn().PID()
}
