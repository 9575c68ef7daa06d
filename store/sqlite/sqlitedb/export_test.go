package sqlitedb

import "context"

// LogIsLong makes the store believe that its log is due to be restarted.
func (s *Store) LogIsLong() { s.writer.logged = restartAfter }

// IsRestartDue reports whether the next transaction would wait for readers of the log.
func (s *Store) IsRestartDue() bool { return s.writer.logged >= restartAfter }

// PoolStatements returns the number of statements that the store has prepared on its pool.
func (s *Store) PoolStatements() int {
	s.statements.mu.Lock()
	defer s.statements.mu.Unlock()
	return len(s.statements.byQuery)
}

// ReadUntil keeps a read transaction of the store open until end is closed.
func (s *Store) ReadUntil(ctx context.Context, end <-chan struct{}) error {
	return s.read(ctx, func(sess session) error {
		err := sess.exec(ctx, "SELECT count(*) FROM countersign_inbox", nil)
		<-end
		return err
	})
}
