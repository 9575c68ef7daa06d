package server

import (
	"context"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

// pollAs sends an attended claim of the worker "w" that waits for a minute. It stays open, as behind a proxy that hides
// disconnects.
func (c *client) pollAs(process string) *feed[pb.ClaimOccurrencesResponse] {
	return follow(c.t, func(ctx context.Context) func() (*pb.ClaimOccurrencesResponse, error) {
		res, err := c.ClaimOccurrences(ctx, &pb.ClaimOccurrencesRequest{Worker: "w", Process: process, Wait: durationpb.New(time.Minute)})
		return func() (*pb.ClaimOccurrencesResponse, error) {
			defer func() { err = io.EOF }()
			return res, err
		}
	})
}

func (c *client) attendAs(process string) *feed[pb.AttendResponse] {
	return c.attendWith(&pb.AttendRequest{Worker: "w", Process: process})
}

func TestClaimOfAWorkerThatHasGoneLeavesTheJobToTheNextOne(t *testing.T) {
	for name, leave := range map[string]func(*client, *feed[pb.AttendResponse]){
		"stopped": func(c *client, _ *feed[pb.AttendResponse]) {
			_, err := c.ListLeases(c.t.Context(), &pb.ListLeasesRequest{Worker: "w", StoppedProcess: "old"})
			require.NoError(c.t, err)
		},
		"killed": func(_ *client, stream *feed[pb.AttendResponse]) {
			stream.stop()
			pass(grace)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubbles(t, func(t *testing.T, p protocol) {
				db := newStore(t)
				claiming := serve(t, db)
				first, second := serve(t, db).admin(p), claiming.admin(p)
				stream := first.attendAs("old")
				orphan := second.pollAs("old")
				next := second.poll("new", time.Minute)
				leave(first, stream)

				id := addJob(t, db, home, "1")
				synctest.Wait()
				require.Len(t, orphan.all(), 1)
				assert.True(t, orphan.all()[0].GetUnattended())
				job := readJob(t, db, home, id)
				assert.Equal(t, "new", job.Worker)
				assert.EqualValues(t, 1, job.Epoch)
				require.Len(t, next.all(), 1)
				assert.EqualValues(t, occurrence.DefaultAttemptLimit, next.all()[0].GetJobs()[0].GetAttemptLimit())
				assert.Empty(t, claiming.journal.String())
			})
		})
	}
}

func TestClaimOfAKilledWorkerDoesNotTakeItsOwnJobAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		admin := serve(t, db).admin(overJSON)
		id := addJob(t, db, home, "1")
		stream := admin.attendAs("old")
		admin.claimOne(home, "w")
		admin.pollAs("old")
		stream.stop()
		pass(grace - time.Millisecond)
		assert.True(t, isLeased(t, db, home, id))
		pass(time.Second)
		assert.False(t, isLeased(t, db, home, id))
		assert.EqualValues(t, 2, admin.claimOne(home, "new").GetAttempt())
	})
}

func TestAttendedClaimOutlastsTheServerOfItsStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		stopping := serve(t, db)
		stopping.admin(overJSON).attendAs("p")
		serve(t, db).admin(overJSON).pollAs("p")
		stopping.Close()
		pass(3 * grace)
		id := addJob(t, db, home, "1")
		synctest.Wait()
		assert.True(t, isLeased(t, db, home, id))
	})
}

func TestProcessWithoutRoomInItsRowStillClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		admin := serve(t, db).admin(overGRPC)
		for i := range 20 {
			admin.attendAs(fmt.Sprint(i))
		}
		admin.pollAs("0")
		id := addJob(t, db, home, "1")
		synctest.Wait()
		assert.True(t, isLeased(t, db, home, id))
	})
}

func TestStopListsTheJobsOfAClaimThatWasUnderWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		admin := serve(t, db).admin(overJSON)
		admin.attendAs("p")
		addJob(t, db, home, "1")
		time.AfterFunc(lastCommit/2, func() {
			_, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w"})
			assert.NoError(t, err)
		})
		listed, err := admin.ListLeases(t.Context(), &pb.ListLeasesRequest{Worker: "w", StoppedProcess: "p"})
		require.NoError(t, err)
		assert.Len(t, listed.GetJobs(), 1)
	})
}
