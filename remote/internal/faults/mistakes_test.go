//go:build unix

package faults

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/occurrence"
)

// A mistake makes the Go worker wrong, in a way that a row must notice.
type mistake struct {
	row     string
	verdict string
	wrap    func(next occurrence.Handler) occurrence.Handler
}

var mistakes = map[string]mistake{
	"ignores_a_stop": {"network_goes_silent", "a runs twice at once", func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error { return next(context.WithoutCancel(ctx), job) }
	}},
	"forgets_a_success": {"lost_reply_to_claim", "a runs again after it has completed", func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			return errors.Join(next(ctx, job), errors.New("forgotten"))
		}
	}},
	"skips_the_handler": {"lost_reply_to_capabilities", "a is lost", func(occurrence.Handler) occurrence.Handler {
		return func(context.Context, occurrence.Claimed) error { return nil }
	}},
	"fails_what_it_should_give_back": {"proxy_invents_404", "c has lost an attempt", func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			if err := next(ctx, job); err != nil {
				return errors.New(err.Error())
			}
			return nil
		}
	}},
	"stops_without_a_reason": {"handler_outlasts_its_lease", "has stopped the handler of a", func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			ctx, cancel := context.WithCancel(ctx)
			cancel()
			return next(ctx, job)
		}
	}},
}

// wrongWorkers returns the cells that must fail.
func wrongWorkers() (cells []cell) {
	for name, m := range mistakes {
		i := slices.IndexFunc(table, func(r row) bool { return r.name == m.row })
		cells = append(cells, cell{row: table[i], language: goWorker, httpVersion: 1, database: "sqlite", mistake: name})
	}
	return cells
}
