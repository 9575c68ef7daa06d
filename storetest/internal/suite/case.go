package suite

import (
	"context"
	"slices"
)

// A Case tests one promise of the contract. Run it alone with go test -run.
type Case struct {
	Group string // what the promise is about, as in "values"
	Name  string // the promise, as in "names_are_compared_byte_by_byte"

	// Needs are what the case can't run without. It tests other interfaces too if the backend has them. Nil means that it tests
	// whichever the backend has of owners, events, receipts, triggers and jobs.
	Needs []Need

	// Run tests the promise on a fresh database of the harness and reports failures to t.
	Run func(t T, h Harness)
}

// String returns group/name.
func (c Case) String() string { return c.Group + "/" + c.Name }

// Required returns the needs of the case, and never nil.
func (c Case) Required() []Need {
	if c.Needs == nil {
		return []Need{needModelled}
	}
	return c.Needs
}

// Within returns the harness for a guarded case. Its opener ends the case if the backend lacks one of the needs. [catalogue.Run] does not
// start such a case, but other callers need not look at the needs, and can be older than some of them.
func (h Harness) Within(g *GuardedT, needs []Need) Harness {
	newDatabase := h.New
	if newDatabase == nil {
		return h
	}
	h.New = func(T) Opener {
		open := newDatabase(Unguarded(g))
		return func(ctx context.Context, o OpenOptions) (Backend, error) {
			b, err := open(ctx, o)
			if err != nil {
				return nil, err
			}
			met := InterfacesOf(b)
			hasInterface := len(met) > 0
			met[NeedAnswers] = met[NeedTransactions] // only a transaction could tell
			missing := slices.DeleteFunc(met.Missing(needs), func(n Need) bool { return interfaceTypes[n] == nil })
			if len(missing) == 0 {
				return b, nil
			}
			if b != nil {
				_ = b.Close()
			}
			if !hasInterface {
				return nil, NoCaseError(b)
			}
			g.Logf("not run; %s", DescribeMissing(missing))
			g.leave()
			return nil, nil // leave does not return
		}
	}
	return h
}
