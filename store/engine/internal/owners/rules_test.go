package owners

import (
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

func TestLifecycleOnlyGoesForward(t *testing.T) {
	noon := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	evening := noon.Add(6 * time.Hour)
	open := lifecycle{owner: schema.OwnerRow{Position: 3}}
	closed := lifecycle{
		owner:   schema.OwnerRow{Position: 3, Closed: schema.OwnerClosed},
		closing: durable.Closing{Operator: "ann", Reason: "left", At: noon},
	}
	erased := lifecycle{
		owner:   schema.OwnerRow{Position: 3, Closed: schema.OwnerErased, Moved: 1},
		closing: durable.Closing{Operator: "ann", Reason: "left", At: noon, ErasedBy: "bob", EraseReason: "asked", ErasedAt: evening, Digest: durable.Digest{1}},
	}
	erase := func(l lifecycle, req durable.EndOwner, now time.Time) (lifecycle, bool) {
		return decideErase(l, req, durable.Digest{1}, now)
	}
	ann := durable.EndOwner{Operator: "ann", Reason: "left"}
	bob := durable.EndOwner{Operator: "bob", Reason: "asked"}
	for _, tc := range []struct {
		name         string
		decide       func(lifecycle, durable.EndOwner, time.Time) (lifecycle, bool)
		req          durable.EndOwner
		now          time.Time
		before, want lifecycle
		writes       bool
	}{
		{"an open owner is closed", decideClose, ann, noon, open, closed, true},
		{"the first closing stays", decideClose, bob, evening, closed, closed, false},
		{"closing does not undo an erasure", decideClose, bob, evening, erased, erased, false},
		{"an erasure keeps the closing and moves the owner", erase, bob, evening, closed, erased, true},
		{"the first erasure stays", erase, ann, evening.Add(time.Hour), erased, erased, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, writes := tc.decide(tc.before, tc.req, tc.now)
			assert.Equal(t, tc.want, got)
			assert.Equal(t, tc.writes, writes)
		})
	}
}
