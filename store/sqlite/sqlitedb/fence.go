package sqlitedb

import (
	"context"
	"database/sql/driver"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/store/internal/migrate"
)

// A file that was migrated from a release up to 0.13 has a fence against that release: see [stepsql.WithSQLiteFence].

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
	if err != nil || !exists {
		return err
	}
	return sess.query(ctx, "SELECT 1 FROM "+name, nil, func([]driver.Value) error { // without a row, it is lifted
		s.texts.setFence = "UPDATE " + name + " SET is_open = ? WHERE id = 1"
		return nil
	})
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
