//go:build unix && releases

package shards

import (
	"slices"
	"testing"

	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func init() { testBesideRelease = converter.testRelease }

// The newest release has written the store, and nobody has stopped its process. Two conversions finish what a killed one has begun.
// Then a restarted process works beside this version.
func (v converter) testRelease(t *testing.T) {
	const database = "release"
	where := address(v.Routers[0].Host, database)
	released := peer.Build(t)
	start := func() (*peer.Process, error) {
		return released.Start(t, peer.Database{Kind: "mongo", Address: v.Routers[0].URI(), Name: database}, "release")
	}
	running, err := start()
	require.NoError(t, err)
	do(t, running, peer.Tour)
	beginWork(t, running)
	v.run(t, "migrate", where)
	before := v.run(t, "export", where)

	for _, command := range []string{"insert", "commitTransaction"} {
		v.killAfter(t, database, command)
		_, err = start()
		require.ErrorContains(t, err, "migrate -shard", command)
	}
	requireWritesNothing(t, running)

	v.convertTwiceAtOnce(t, database)
	requireWritesNothing(t, running)
	v.requireSame(t, before, where)
	v.finishWork(t, database)

	restarted, err := start()
	require.NoError(t, err)
	latest := peer.IDs("latest", len(earlier))
	for _, verb := range peer.Writes {
		assert.Equal(t, latest, do(t, restarted, verb, slices.Concat(earlier, latest)...), verb)
	}
	current := peer.Worker{DB: open(t, v.URI(), database), Name: "current"}
	assert.ElementsMatch(t, latest, do(t, current, peer.Publish))
	assert.ElementsMatch(t, slices.Concat(latest, peer.Prefixed("after-", latest)), do(t, current, peer.Work))
}
