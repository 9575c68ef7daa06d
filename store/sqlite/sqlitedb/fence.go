package sqlitedb

import (
	"context"
	"database/sql/driver"
	"errors"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/migrate"
)

// A file that was migrated from a release up to 0.13 has a fence against that release: see [stepsql.SQLiteFence].

// refuseLiveProcesses fails while the migration would shut out a listed process. The writer must have no transaction.
func (s *Store) refuseLiveProcesses(ctx context.Context) error {
	if !s.ownsDB { // the pool may have no second connection for the reads
		s.writer.drop()
	}
	return migrate.RefuseLiveProcesses(ctx, s.Store, database{s}.Now, func() (isOld bool, err error) {
		err = s.read(ctx, func(sess session) error {
			found, err := s.schemaVersion(ctx, sess)
			isOld = err == nil && stepsql.NeedsFence(found.Found)
			return err
		})
		return isOld, err
	})
}

// findFence sets the statement with which transactions pass the fence, if the file has one. Nobody else uses s yet.
func (s *Store) findFence(ctx context.Context, sess session) error {
	name := s.options.Prefix + "fence"
	const query = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = ?"
	exists := false
	err := sess.query(ctx, query, []any{name}, func([]driver.Value) error {
		exists = true
		return nil
	})
	if err != nil {
		return err
	}
	if s.lacksFence = false; !exists {
		request := "SELECT 1 FROM " + s.options.Prefix + "store WHERE name = ?"
		return sess.query(ctx, request, []any{stepsql.FenceRequest}, func([]driver.Value) error {
			s.lacksFence = true
			return nil
		})
	}
	return sess.query(ctx, "SELECT 1 FROM "+name, nil, func([]driver.Value) error { // without a row, it is lifted
		s.texts.setFence = "UPDATE " + name + " SET is_open = ? WHERE id = 1"
		return nil
	})
}

// setUpFence answers a [stepsql.FenceRequest] that [Store.findFence] has found. Nobody else uses s yet.
func (s *Store) setUpFence(ctx context.Context) error {
	if !s.lacksFence {
		return nil
	}
	err := s.createFence(ctx)
	if errors.As(err, new(*store.ReadOnlyError)) { // this store writes nothing, so it leaves that to the next one
		return nil
	}
	return err
}

func (s *Store) createFence(ctx context.Context) error {
	if err := s.writer.begin(ctx); err != nil {
		return err
	}
	defer s.writer.rollback()
	sess := s.writer.s
	err := s.writer.raw(func() error {
		if err := s.findFence(ctx, sess); err != nil || !s.lacksFence { // another process can have been faster
			return err
		}
		if err := execScript(ctx, sess.conn, stepsql.SQLiteFence(s.options.Prefix)+"COMMIT"); err != nil {
			return err
		}
		return s.findFence(ctx, sess)
	})
	return wrap(err, s.options.BusyTimeout)
}

// setFenceOpen opens the fence before a write, or closes it after the last one. A rollback closes it too.
func (t *transaction) setFenceOpen(ctx context.Context, isOpen bool) error {
	if t.texts.setFence == "" || t.isFenceOpen == isOpen {
		return nil
	}
	var value int64
	if isOpen {
		value = 1
	}
	if err := t.s.exec(ctx, t.texts.setFence, []any{value}); err != nil {
		return t.fail(err)
	}
	t.isFenceOpen = isOpen
	return nil
}
