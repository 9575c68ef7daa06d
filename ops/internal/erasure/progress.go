package erasure

import (
	"errors"
	"slices"
)

// errStopped ends a run whose caller wants no more.
var errStopped = errors.New("erasure: stopped")

// A progress tells the caller of an erasure how far that has come.
type progress struct {
	report func(done int) bool // can be nil
	done   int
}

// advance counts records that are done, and returns errStopped if the caller wants no more.
func (p *progress) advance(records int) error {
	p.done += records
	if p.report != nil && !p.report(p.done) {
		return errStopped
	}
	return nil
}

// inSteps calls do for some items at a time.
func inSteps[T any](p *progress, items []T, size int, do func([]T) error) error {
	for some := range slices.Chunk(items, size) {
		if err := do(some); err != nil {
			return err
		}
		if err := p.advance(len(some)); err != nil {
			return err
		}
	}
	return nil
}
