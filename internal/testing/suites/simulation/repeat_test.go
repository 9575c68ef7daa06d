package simulation

import (
	"context"
	"crypto/sha256"
	"os"
	"slices"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/repeatable"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

func TestMain(m *testing.M) { os.Exit(repeatable.Main(m)) }

// variedSeeds have a history of each kind. The multiples of 4 have relays, and those of 11 have gates and relays.
var variedSeeds = []uint64{1, 2, 3, 4, 5, 7, 8, 12, 14, 15, 23, 30, 11, 44}

// A seed gives the same steps and the same export again, so that a failure can be looked at.
func TestSeedIsReproduced(t *testing.T) {
	chosen := slices.Clone(variedSeeds)
	for n := range sized(0, 64) {
		chosen = append(chosen, slices.Max(variedSeeds)+n+1)
	}
	repeatable.Check(t, chosen, func(seed uint64, show func(string)) { simulate(t, seed, none, show) })
}

// showExport ends the printed steps with a digest of all that is stored.
func (w *world) showExport(ctx context.Context) {
	if w.print == nil {
		return
	}
	digest := sha256.New()
	err := storeadmin.Export(ctx, w.db.Store, digest)
	w.show("the export has the digest %x (error: %v)", digest.Sum(nil), err)
}
