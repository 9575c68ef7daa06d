package sqlite

import (
	"github.com/countersign/countersign/store/engine"
)

// Waiting returns how many requests wait for the next group.
func (s *Store) Waiting() int { return engine.Waiting(s.Store) }
