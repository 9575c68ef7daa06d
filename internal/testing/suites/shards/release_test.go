//go:build unix && releases

package shards

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/stretchr/testify/require"
)

func init() { testStoreOfRelease = converter.testRelease }

// The newest release has written the store, and nobody has stopped its process. Two conversions finish what a killed one has begun.
func (v converter) testRelease(t *testing.T) {
	const database = "release"
	where := address(v.Routers[0].Host, database)
	released := peer.Build(t)
	running, err := released.Start(t, peer.Database{Kind: "mongo", Address: v.Routers[0].URI(), Name: database}, "release")
	require.NoError(t, err)
	do(t, running, peer.Tour)
	beginWork(t, running)
	v.run(t, "migrate", where)
	before := v.run(t, "export", where)

	for _, command := range []string{"insert", "commitTransaction"} {
		v.killAfter(t, database, command)
	}
	requireWritesNothing(t, running)

	v.convertTwiceAtOnce(t, database)
	requireWritesNothing(t, running)
	v.requireSame(t, before, where)
	v.finishWork(t, database)
}
