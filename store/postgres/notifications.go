package postgres

import (
	"context"
	"encoding/hex"
	"hash/fnv"
	"time"

	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// How often those who wait for events look: while the store listens, and while it
// does not.
const (
	lookListening = 2 * time.Second
	lookPolling   = 250 * time.Millisecond
)

// channel is where the appends of a schema are told of. A schema's name may be as
// long as a channel's.
func channel(schema string) string {
	h := fnv.New128a()
	_, _ = h.Write([]byte("countersign/events/" + schema)) // never fails
	return "countersign_events_" + hex.EncodeToString(h.Sum(nil))
}

// notices are the statements that tell others.
func notices(schema string, told []string) []*pgsql.Statement {
	all := make([]*pgsql.Statement, len(told))
	for i, text := range told {
		all[i] = &pgsql.Statement{Text: "SELECT pg_catalog.pg_notify($1::text, $2::text)", Args: []any{channel(schema), text}}
	}
	return all
}

// tell tells other processes. That is not a part of any transaction: the server carries out the commits of transactions with notices
// one after another, and would wait for the disk each time.
func (s *Store) tell(told []string) {
	s.teller.Tell(&s.calls, told, func(ctx context.Context, told []string) {
		if conn, err := s.acquireAnswering(ctx); err == nil {
			_ = pgxSession{conn}.run(ctx, notices(s.options.Schema, told)...)
			s.release(conn)
		}
	})
}

// Watch implements [driver.Driver].
func (d database) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	if err := d.s.enterOutsideBody(ctx); err != nil {
		return 0, err
	}
	defer d.s.calls.Leave()
	if d.s.options.PollOnly {
		return lookPolling, nil
	}
	d.s.subscribe.Do(func() { d.s.listenUntilClosed(heard) })
	if d.s.subscription.IsHearing.Load() {
		return lookListening, nil
	}
	return lookPolling, nil
}

// listenUntilClosed subscribes to the channel of the store's schema. Close waits for the end of that.
func (s *Store) listenUntilClosed(heard func(string)) {
	open := s.calls.EnterAgain()
	if open == nil {
		return
	}
	s.subscription.Channel = channel(s.options.Schema)
	s.subscription.Heard = heard
	s.shared.listener.Add(&s.subscription)
	context.AfterFunc(open, func() {
		defer s.calls.Leave()
		s.shared.listener.Remove(&s.subscription)
	})
}
