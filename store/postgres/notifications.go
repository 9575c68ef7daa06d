package postgres

import (
	"context"
	"encoding/hex"
	"hash/fnv"
	"time"

	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// # Notifications
//
// After a commit, a store wakes the workers of other processes with NOTIFY on its schema's channel. It receives their
// notifications through the pool's [connections.Listener]. Notifications can get lost, so whoever waits for one also
// polls.

// These are the intervals at which waiting workers and readers poll the database: a long one while the store receives
// notifications through LISTEN, and a short one while it does not.
const (
	pollWhileListening  = 2 * time.Second
	pollWithoutListener = 250 * time.Millisecond
)

// channel returns the name of a schema's NOTIFY channel. It hashes the schema's name, because that name alone can reach
// the length limit for channel names.
func channel(schema string) string {
	h := fnv.New128a()
	_, _ = h.Write([]byte("countersign/events/" + schema)) // writing to a hash never fails
	return "countersign_events_" + hex.EncodeToString(h.Sum(nil))
}

// notifyStatements returns a NOTIFY statement for each text, on the schema's channel.
func notifyStatements(schema string, notifications []string) []*pgsql.Statement {
	all := make([]*pgsql.Statement, len(notifications))
	for i, text := range notifications {
		all[i] = &pgsql.Statement{Text: "SELECT pg_catalog.pg_notify($1::text, $2::text)", Args: []any{channel(schema), text}}
	}
	return all
}

// notify sends NOTIFY to other processes in the background, and ignores failures. Call it after the commit. NOTIFY
// stays out of the transaction itself, because Postgres commits transactions that contain one serially, each with its
// own disk flush.
func (s *Store) notify(notifications []string) {
	s.teller.Tell(&s.calls, notifications, func(ctx context.Context, notifications []string) {
		if conn, err := s.acquireAnswering(ctx); err == nil {
			_ = pgxSession{conn}.run(ctx, notifyStatements(s.options.Schema, notifications)...)
			s.release(conn)
		}
	})
}

// Watch implements [driver.Driver]. The first call subscribes onNotify to the notifications of other processes.
// Notifications can get lost, so Watch returns how often the caller must also poll the database.
func (d database) Watch(ctx context.Context, onNotify func(string)) (time.Duration, error) {
	if err := d.s.enterOutsideBody(ctx); err != nil {
		return 0, err
	}
	defer d.s.calls.Leave()
	if d.s.options.PollOnly {
		return pollWithoutListener, nil
	}
	d.s.subscribe.Do(func() { d.s.listenUntilClosed(onNotify) })
	if d.s.subscription.IsListening.Load() {
		return pollWhileListening, nil
	}
	return pollWithoutListener, nil
}

// listenUntilClosed subscribes onNotify to the NOTIFY channel of the store's schema, until the store is closed.
// [Store.Close] waits until the subscription is removed.
func (s *Store) listenUntilClosed(onNotify func(string)) {
	open := s.calls.EnterAgain()
	if open == nil {
		return
	}
	s.subscription.Channel = channel(s.options.Schema)
	s.subscription.OnNotify = onNotify
	s.shared.listener.Add(&s.subscription)
	context.AfterFunc(open, func() {
		defer s.calls.Leave()
		s.shared.listener.Remove(&s.subscription)
	})
}
