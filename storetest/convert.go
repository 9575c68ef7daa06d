package storetest

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/crashes"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// The private packages can't import this one, and an alias of their types would hide the fields from go doc. So they have types of
// the same shape, and this file converts. A hook that is nil stays nil, because that is how the suite sees what is missing. The
// values of T and Backend pass unchanged, so a harness can still assert their types.

func (h Harness) private() suite.Harness {
	p := suite.Harness{Wire: h.Wire, Faults: h.Faults, Parallel: h.Parallel, Rounds: h.Rounds, Lacks: h.Lacks, Supports: h.Supports}
	if h.New != nil {
		p.New = func(t suite.T) suite.Opener {
			t.Helper()
			return h.New(t).private()
		}
	}
	if h.WriteRow != nil {
		p.WriteRow = func(ctx context.Context, b suite.Backend, tx store.Backend, id string) error {
			return h.WriteRow(ctx, b, tx, id)
		}
	}
	if h.CountRows != nil {
		p.CountRows = func(ctx context.Context, b suite.Backend, id string) (int, error) { return h.CountRows(ctx, b, id) }
	}
	if h.Plant != nil {
		p.Plant = func(ctx context.Context, b suite.Backend, img durable.Image) error { return h.Plant(ctx, b, img) }
	}
	if h.Kill != nil {
		p.Kill = func(ctx context.Context, b suite.Backend) error { return h.Kill(ctx, b) }
	}
	p.Endings = map[string]suite.Ending{}
	for name, end := range h.Endings {
		p.Endings[name] = end.private()
	}
	return p
}

func (open Opener) private() suite.Opener {
	return func(ctx context.Context, o suite.OpenOptions) (suite.Backend, error) {
		return open(ctx, OpenOptions(o))
	}
}

func (end Ending) private() suite.Ending {
	if end == nil {
		return nil
	}
	return func(ctx context.Context, b suite.Backend, tx store.Backend) error { return end(ctx, b, tx) }
}

func (l Ladder) private() crashes.Ladder {
	p := crashes.Ladder{Effects: l.Effects}
	if l.Open != nil {
		p.Open = func(ctx context.Context, location string, step func()) (suite.Backend, error) {
			return l.Open(ctx, location, step)
		}
	}
	if l.New != nil {
		p.New = func(t suite.T) string { return l.New(t) }
	}
	return p
}

func publicCase(c suite.Case) Case {
	public := Case{Group: c.Group, Name: c.Name}
	for _, need := range c.Needs {
		public.Needs = append(public.Needs, Need(need))
	}
	public.Run = func(t T, h Harness) {
		t.Helper()
		c.Run(t, h.private())
	}
	return public
}
