//go:build unix && releases

package mongo_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/require"
)

func TestLimitHoldsInEachInterleavingWithTheRelease(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	server(t)
	program := peer.Build(t)
	requireLimitHoldsAgainst(t, func(t *testing.T, o mongo.Options) contender {
		t.Helper()
		stepper := clusters.NewStepper(t, server(t), isOfClaim)
		process, err := program.Start(t, peer.Database{Kind: "mongo", Address: stepper.URI, Name: o.Database}, "release")
		require.NoError(t, err)
		return contender{peer: process, stepper: stepper, prepare: func() {}}
	})
}
