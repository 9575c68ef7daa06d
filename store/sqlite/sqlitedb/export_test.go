package sqlitedb

import "context"

// LogIsLong makes the store believe that its log is due to be restarted.
func (s *Store) LogIsLong() { s.writer.logged = restartAfter }

// Logged returns how much the log may have grown since it was restarted, after a restart
// if one is due.
func (s *Store) Logged() int {
	s.turn.Enter(context.Background(), s.options.BusyTimeout) //nolint:errcheck // nobody else is there
	defer s.turn.Leave()
	s.writer.tend()
	return s.writer.logged
}
