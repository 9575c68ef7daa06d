package ops_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (d *privacyDesk) send(key, payload string) {
	d.Helper()
	require.NoError(d, relay.Send(d.Context(), d.db, relay.Message{Kind: "mail", Key: key, Payload: []byte(payload)}))
}

// publishKeys publishes the messages of n keys. A claim takes one key, and each message without a key counts as one.
func (d *privacyDesk) publishKeys(n int) {
	d.Helper()
	for range n {
		d.publish()
	}
}

func mailTo(id, address string) string { return `{"customer":"` + id + `","to":"` + address + `"}` }

func TestErasureTakesAMessageUnderAnotherKeyWhosePayloadHasTheID(t *testing.T) {
	for _, key := range []string{"", "order-1"} {
		d := newPrivacyDesk(t)
		d.record(plainJob, personalData, occurrence.RecordOptions{UniqueKey: person})
		d.work()
		d.send(key, mailTo(person, personalData))
		d.send(key, mailTo(person+"0", strangersData))
		d.send(person+"0", strangersData)
		outcome := d.erase(d.plan(fullScan))
		assert.Zero(t, outcome.Erased, "only the job leads to the message, which is not published")
		assert.False(t, outcome.IsComplete)
		d.publishKeys(3)
		d.requireErased(fullScan)
		assert.Equal(t, 2, d.copiesOf(strangersData))
	}
}

func TestErasureIsNotCompleteWhileAMessageMayHaveBeenSentForThePerson(t *testing.T) {
	for _, c := range []struct{ key, payload string }{
		{"", personalData},
		{"order-1", personalData},
		{person + "0", mailTo(person, personalData)},
		{"digest", mailTo(person, personalData) + mailTo(person+"0", "")},
	} {
		d := newPrivacyDesk(t)
		d.send(c.key, strangersData)
		d.advance(time.Hour)
		d.send(c.key, c.payload)
		require.NoError(t, d.handle(t.Context(), "checkout", person, personalData, plainJob, nil))
		d.publishKeys(2)
		outcome := d.erase(d.plan(fullScan))
		assert.Equal(t, 2, outcome.Erased)
		assert.False(t, outcome.IsComplete, c.key)
		assert.False(t, d.erase(d.plan(fullScan)).IsComplete, "nor the second time")
		require.Len(t, outcome.Remains.LeftAlone, 1, c.key)
		assert.True(t, outcome.Remains.LeftAlone[0].MayHaveData)
		d.do(ops.Erase, outcome.Remains.LeftAlone[0].Subject)
		d.requireErased(fullScan)
		assert.Equal(t, 1, d.copiesOf(strangersData))
	}
}

func TestErasureListsAPossibleMessageOfAJobThatItHasMadeUnfindable(t *testing.T) {
	for _, q := range []ops.ErasureQuery{quickSearch, fullScan} {
		d := newPrivacyDesk(t)
		d.record(plainJob, personalData, occurrence.RecordOptions{UniqueKey: person})
		d.work()
		d.send("order-1", personalData)
		outcome := d.erase(d.plan(q))
		assert.Equal(t, 1, outcome.Erased)
		assert.False(t, outcome.IsComplete)
		assert.Len(t, outcome.Remains.LeftAlone, 1)
	}
}

func TestErasureFindsTheMessageOfAStepInTheMiddleOfAFlow(t *testing.T) {
	d := newPrivacyDesk(t)
	trial := flow.Define[string, string]("trial", flow.Options{})
	trial.Handle(d.worker, func(f *flow.Run, data string) (string, error) {
		if err := flow.Sleep(f, "first", time.Hour); err != nil {
			return "", err
		}
		_, err := flow.Step(f, "remind", func(ctx context.Context, _ string) (string, error) {
			return "", relay.Send(ctx, d.db, relay.Message{Kind: "mail", Payload: []byte(mailTo(person, data))})
		})
		if err != nil {
			return "", err
		}
		return "", flow.Sleep(f, "second", time.Hour)
	})
	_, err := trial.Start(t.Context(), d.db, personalData, &occurrence.RecordOptions{ID: person})
	require.NoError(t, err)
	for range 3 {
		d.work()
		d.advance(2 * time.Hour)
	}
	d.publish()
	d.requireErased(fullScan)
}

func TestErasureReadsAllOfManyLargeMessages(t *testing.T) {
	d := newPrivacyDesk(t)
	require.NoError(t, d.handle(t.Context(), "checkout", person, personalData, plainJob, nil))
	for range 4 {
		d.send("", mailTo(person, personalData)+strings.Repeat(" ", 600<<10))
	}
	assert.Len(t, d.plan(fullScan).Records, 6)
}

func TestBatchRemainsWithTheResultOfAStepThatIsNamedAfterThePerson(t *testing.T) {
	bill := flow.Define[string, string]("bill", flow.Options{})
	for name, step := range map[string]func(f *flow.Run) error{
		"a child that is pruned": func(f *flow.Run) error {
			child, err := bill.StartChild(f, person, "")
			if err == nil {
				_, err = child.Wait(f, "billed")
			}
			return err
		},
		"a step": func(f *flow.Run) error {
			_, err := flow.Step(f, "bill-"+person, func(context.Context, string) (string, error) { return personalData, nil })
			return err
		},
	} {
		d := newPrivacyDesk(t)
		bill.Handle(d.worker, func(*flow.Run, string) (string, error) { return personalData, nil })
		batch := flow.Define[string, string]("batch", flow.Options{})
		batch.Handle(d.worker, func(f *flow.Run, _ string) (string, error) {
			if err := step(f); err != nil {
				return "", err
			}
			return "", flow.Sleep(f, "month", 30*24*time.Hour)
		})
		_, err := batch.Start(t.Context(), d.db, "", nil)
		require.NoError(t, err)
		d.work()
		d.advance(48 * time.Hour)
		_, err = retention.PruneAll(t.Context(), d.db.(retention.Store), retention.Policy{Jobs: time.Hour}, nil)
		require.NoError(t, err)

		outcome := d.erase(d.plan(fullScan))
		require.Positive(t, d.copiesOf(personalData), name)
		assert.False(t, outcome.IsComplete, name)
		if !assert.Len(t, outcome.Remains.Records, 1, name) {
			continue
		}
		assert.Empty(t, d.plan(ops.ErasureQuery{ID: "7", Scan: true, WholeID: true}).Records, name)
		d.requireErased(ops.ErasureQuery{ID: strings.TrimPrefix(string(outcome.Remains.Records[0].Subject), "job/"), Scan: true})
		d.requireErased(fullScan)
	}
}
