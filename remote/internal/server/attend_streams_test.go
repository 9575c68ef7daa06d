package server

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

func TestLeasesEndOnlyAfterTheLastStreamOfTheirName(t *testing.T) {
	for name, c := range map[string]struct{ servers, endsFirst int }{
		"the later one, at one server":     {1, 1},
		"the later one, at another server": {2, 1},
		"the earlier one":                  {2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := newStore(t)
				servers := []*client{serve(t, db).admin(overJSON), serve(t, db).admin(overJSON)}
				id := addJob(t, db, home, "1")
				streams := []*feed[pb.AttendResponse]{servers[0].attend(home, "w"), servers[c.servers-1].attend(home, "w")}
				servers[0].claimOne(home, "w")

				streams[c.endsFirst].stop()
				pass(4 * grace)
				require.NoError(t, streams[1-c.endsFirst].failure())
				assert.True(t, isLeased(t, db, home, id))

				streams[1-c.endsFirst].stop()
				pass(grace - time.Millisecond)
				assert.True(t, isLeased(t, db, home, id))
				pass(time.Millisecond)
				assert.False(t, isLeased(t, db, home, id))
			})
		})
	}
}

func TestStreamOfAStoppedServerCountsUntilItsWorkerAttendsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		stopping, other := serve(t, db), serve(t, db).admin(overJSON)
		id := addJob(t, db, home, "1")
		other.attend(home, "w").stop()
		other.claimOne(home, "w")
		stopping.admin(overJSON).attend(home, "w")
		stopping.Close()
		pass(2 * grace)
		assert.True(t, isLeased(t, db, home, id), "the end of the earlier stream has expired a worker that relies on its leases")

		other.attend(home, "w").stop()
		pass(grace)
		assert.False(t, isLeased(t, db, home, id))
	})
}

func TestListLeasesEndsTheWaitingClaimOfItsWorker(t *testing.T) {
	inBubbles(t, func(t *testing.T, p protocol) {
		db := newStore(t)
		c := serve(t, db).admin(p)
		id := addJob(t, db, home, "1")
		addJob(t, db, neighbour, "1")
		c.claimOne(home, "w")
		c.claimOne(neighbour, "w")
		own, other := c.poll("w", time.Minute), c.poll("v", time.Minute)

		listed, err := c.ListLeases(t.Context(), &pb.ListLeasesRequest{Worker: "w"})
		require.NoError(t, err)
		require.Len(t, listed.GetJobs(), 1)
		assert.Equal(t, id, listed.GetJobs()[0].GetId())
		synctest.Wait()
		require.ErrorIs(t, own.failure(), io.EOF)
		assert.Empty(t, own.all()[0].GetJobs())
		assert.Empty(t, other.all())

		_, err = c.ReleaseOccurrence(t.Context(), &pb.ReleaseOccurrenceRequest{Lease: listed.GetJobs()[0].GetLease()})
		require.NoError(t, err)
		pass(time.Second)
		require.Len(t, other.all(), 1)
		assert.EqualValues(t, 1, other.all()[0].GetJobs()[0].GetAttempt())
	})
}
