package mongo

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

func TestOneKillIsUnderWayAndTheNextHasAllWaitingSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queue killQueue
		commands := make(chan []bson.Raw, 4)
		answers := make(chan error)
		results := make(chan error, 4)
		kill := func(id string) {
			go func() {
				results <- queue.kill(bson.Raw(id), nil, func(ids []bson.Raw) error {
					commands <- ids
					return <-answers
				})
			}()
			synctest.Wait()
		}
		for _, id := range []string{"a", "b", "c"} {
			kill(id)
		}
		require.Len(t, commands, 1)
		assert.Equal(t, []bson.Raw{bson.Raw("a")}, <-commands)

		answers <- nil
		require.NoError(t, <-results)
		assert.Equal(t, []bson.Raw{bson.Raw("b"), bson.Raw("c")}, <-commands)
		kill("d")
		assert.Empty(t, commands)
		assert.Empty(t, results)

		errNoAnswer := errors.New("no answer")
		answers <- errNoAnswer
		require.ErrorIs(t, <-results, errNoAnswer)
		require.ErrorIs(t, <-results, errNoAnswer)
		assert.Equal(t, []bson.Raw{bson.Raw("d")}, <-commands)
		answers <- nil
		require.NoError(t, <-results)
	})
}

func TestKillWaitsForNoOtherWhenTheStoreCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var queue killQueue
		closed := make(chan struct{})
		commands := make(chan []bson.Raw, 2)
		sendUnanswered := func(ids []bson.Raw) error {
			commands <- ids
			<-t.Context().Done()
			return nil
		}
		for _, id := range []string{"a", "b"} {
			go func() { _ = queue.kill(bson.Raw(id), closed, sendUnanswered) }()
			synctest.Wait()
		}
		require.Len(t, commands, 1)
		close(closed)
		synctest.Wait()
		assert.Len(t, commands, 2)
	})
}
