package readmodels

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hallgren/eventsourcing/core"
	hallgren "github.com/hallgren/eventsourcing/eventstore/sql"
)

// A visitor gets the stored events of a baseline, one at a time.
type visitor func(seq int, cart string, content []byte) error

// A baseline is another event store under the same application.
type baseline struct {
	database
	side   string
	db     *sql.DB
	writer sync.Mutex // orders the writes on SQLite, which is faster than its busy timeout

	readCart func(ctx context.Context, cart string, visit visitor) error
	readAll  func(ctx context.Context, visit visitor) error
	save     func(ctx context.Context, cart string, version int, content []byte) error
}

func openBaseline(b *testing.B, side string, d database) *baseline {
	s := &baseline{side: side, database: d}
	s.db = s.openSQL(b)
	s.db.SetMaxIdleConns(poolSize)
	b.Cleanup(func() { must(b, s.db.Close()) })
	return s
}

// fill stores ten events for each cart. columns and values are what the table needs besides the id, version and data.
func (s *baseline) fill(b *testing.B, events int, columns, values string) {
	_, err := s.db.ExecContext(b.Context(), fmt.Sprintf(`
		WITH RECURSIVE numbers (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n + 1 < %d)
		INSERT INTO events (id, version, data, %s) SELECT 'cart-' || (n / 10), n %% 10 + 1, $1, %s FROM numbers`,
		events, columns, values), addedJSON)
	must(b, err)
	s.updateStatistics(b)
}

// A hallgrenStore is the peer's store for SQLite or for Postgres.
type hallgrenStore interface {
	core.EventStore
	All(start core.Version) core.Fetcher
}

// newHallgren uses the peer's SQL store directly, without its package for aggregates.
func newHallgren(b *testing.B, kind string, events int) *baseline {
	s := openBaseline(b, "hallgren", newDatabase(b, kind))
	var peer hallgrenStore
	var err error
	if kind == "sqlite" {
		peer, err = hallgren.NewSQLite(s.db)
	} else {
		peer, err = hallgren.NewPostgres(s.db)
	}
	must(b, err)
	s.fill(b, events, "reason, type, timestamp", "'Added', 'Cart', '2026-01-01T00:00:00Z'")
	s.useHallgren(peer)
	return s
}

// useHallgren lets the baseline read and save its events with the peer's store.
func (s *baseline) useHallgren(peer hallgrenStore) {
	iterate := func(fetch core.Fetcher, visit visitor) error {
		found, err := fetch()
		if err != nil {
			return err
		}
		defer found.Close()
		for found.Next() {
			e, err := found.Value()
			if err != nil {
				return err
			}
			if err := visit(int(e.GlobalVersion), e.AggregateID, e.Data); err != nil {
				return err
			}
		}
		return nil
	}
	s.readCart = func(ctx context.Context, cart string, visit visitor) error {
		return iterate(func() (core.Iterator, error) { return peer.Get(ctx, cart, "Cart", 0) }, visit)
	}
	s.readAll = func(_ context.Context, visit visitor) error { return iterate(peer.All(0), visit) }
	s.save = func(_ context.Context, cart string, version int, content []byte) error {
		return peer.Save([]core.Event{{
			AggregateID: cart, AggregateType: "Cart", Version: core.Version(version), Reason: "Added", Timestamp: time.Now(), Data: content,
		}})
	}
}

// newPlain uses one table, whose unique keys refuse a conflict and a repeated command.
func newPlain(b *testing.B, kind string, events int) *baseline {
	s := openBaseline(b, "plain", newDatabase(b, kind))
	s.exec(b, "CREATE TABLE events (seq "+map[string]string{"sqlite": "integer", "postgres": "bigserial"}[kind]+
		" PRIMARY KEY, id text, version int, data bytea, command text UNIQUE, UNIQUE (id, version))")
	s.fill(b, events, "command", "'first-' || n")
	prepare := func(text string) *sql.Stmt {
		statement, err := s.db.PrepareContext(b.Context(), text)
		must(b, err)
		return statement
	}
	ofCart := prepare("SELECT seq, id, data FROM events WHERE id = $1 ORDER BY version")
	all := prepare("SELECT seq, id, data FROM events ORDER BY seq")
	insert := prepare("INSERT INTO events (id, version, data, command) VALUES ($1, $2, $3, $4)")
	s.readCart = func(ctx context.Context, cart string, visit visitor) error {
		return visitRows(ctx, ofCart, visit, cart)
	}
	s.readAll = func(ctx context.Context, visit visitor) error { return visitRows(ctx, all, visit) }
	s.save = func(ctx context.Context, cart string, version int, content []byte) error {
		_, err := insert.ExecContext(ctx, cart, version, content, rand.Text())
		return err
	}
	return s
}

func visitRows(ctx context.Context, query *sql.Stmt, visit visitor, arguments ...any) error {
	rows, err := query.QueryContext(ctx, arguments...)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		var seq int
		var cart string
		var content []byte
		if err := rows.Scan(&seq, &cart, &content); err != nil {
			return err
		}
		if err := visit(seq, cart, content); err != nil {
			return err
		}
	}
	return rows.Err()
}

func (s *baseline) readState(ctx context.Context, cart string) (cents, version int, err error) {
	err = s.readCart(ctx, cart, func(_ int, _ string, content []byte) error {
		var e Added
		err := json.Unmarshal(content, &e)
		cents, version = cents+e.Cents, version+1
		return err
	})
	return cents, version, err
}

func (s *baseline) sendCommand(ctx context.Context, cart string) error {
	_, version, err := s.readState(ctx, cart)
	if err != nil {
		return err
	}
	content, err := json.Marshal(added)
	if err != nil {
		return err
	}
	if s.Kind == "sqlite" {
		s.writer.Lock()
		defer s.writer.Unlock()
	}
	return s.save(ctx, cart, version+1, content)
}

// build streams all events into the read model, and commits after each page of them.
func (s *baseline) build(ctx context.Context, page int) error {
	var rows sales
	var cursor int
	err := s.readAll(ctx, func(seq int, cart string, content []byte) error {
		if len(rows.carts) == page {
			if err := s.commitPage(ctx, rows, cursor); err != nil {
				return err
			}
			rows = sales{}
		}
		cursor = seq
		return rows.addJSON(cart, content)
	})
	if err != nil {
		return err
	}
	return s.commitPage(ctx, rows, cursor)
}

func (s *baseline) commitPage(ctx context.Context, rows sales, cursor int) error {
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if s.Kind == "sqlite" {
		err = rows.insertOnSQLite(ctx, tx)
	} else {
		_, err = tx.ExecContext(ctx, insertSalesOnPostgres, rows.carts, rows.cents)
	}
	if err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "UPDATE cursors SET seq = $1", cursor); err != nil {
		return err
	}
	return tx.Commit()
}
