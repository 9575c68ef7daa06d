package ops_test

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (d *privacyDesk) sendFor(cause countersign.Subject, m relay.Message) {
	d.Helper()
	m.Kind = "mail"
	require.NoError(d, relay.Send(countersign.WithCause(d.Context(), cause), d.db, m))
}

// publishOne publishes the only pending message, and returns the id that its receivers get.
func (d *privacyDesk) publishOne() string {
	d.Helper()
	claims, err := d.db.ClaimEffects(d.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(d, err)
	p := claims[0].Publications[0]
	_, err = d.db.SettleEffects(d.Context(), relay.SettleEffects{Lease: claims[0].Lease, Results: []relay.Result{{EffectID: p.Effect.ID, Outcome: durable.Applied}}})
	require.NoError(d, err)
	return p.ID
}

// commit appends a record to an owner. The record and the effects have the data.
func (d *privacyDesk) commit(cause countersign.Subject, owner string, position uint64, data string, effects ...durable.Intent) {
	d.Helper()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(data)}
	c := durable.Commit{Owner: owner, Create: position == 0, ExpectedPosition: position, Inbox: durable.Inbox{ID: strconv.FormatUint(position, 10)}}
	c.State = durable.Append(payload)
	for _, e := range effects {
		e.Kind = "mail"
		e.Payload = payload
		c.Effects = append(c.Effects, e)
	}
	_, err := d.db.CommitOwner(countersign.WithCause(d.Context(), cause), c)
	require.NoError(d, err)
}

func TestKeyStaysWhileOnlyItsMessagesLeadToTheRecordsOfAConsumer(t *testing.T) {
	for name, c := range map[string]struct {
		first   ops.ErasureQuery
		consume func(d *privacyDesk, publication string)
		release func(d *privacyDesk)
	}{
		"a pending message": {fullScan, func(d *privacyDesk, publication string) {
			d.sendFor(countersign.NewSubject(countersign.MessageSubject, "billing", publication), relay.Message{Payload: []byte(personalData)})
		}, (*privacyDesk).publish},
		"a listed job": {fullScan, func(d *privacyDesk, publication string) {
			require.NoError(d, d.handle(d.Context(), "billing", publication, personalData, plainJob, &occurrence.RecordOptions{ID: "bonus-customer-9"}))
		}, func(d *privacyDesk) { d.decideAll(ops.Erase, fullScan, 1) }},
		"a letter that the preview lacks": {quickSearch, func(d *privacyDesk, publication string) {
			d.keepLetter(publication, personalData)
		}, func(*privacyDesk) {}},
	} {
		t.Run(name, func(t *testing.T) {
			d := newPrivacyDesk(t)
			d.send(person, personalData)
			c.consume(d, d.publishOne())
			require.False(t, d.erase(d.plan(c.first)).IsComplete)
			c.release(d)
			d.requireErased(fullScan)
		})
	}
}

func TestErasureTakesAMessageThatThePublisherOfAKeyHasSent(t *testing.T) {
	d := newPrivacyDesk(t)
	job := d.record(plainJob, personalData, occurrence.RecordOptions{UniqueKey: person})
	_, names, err := job.Parse()
	require.NoError(t, err)
	d.sendFor(job, relay.Message{Key: names[0], ID: "1", Payload: []byte(personalData)})
	d.sendFor(countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey(names[0]), "1"), relay.Message{Key: "audit", Payload: []byte(personalData)})
	d.publishKeys(2)
	d.requireErased(fullScan)
}

func TestErasureTakesWhatHasTheIDOfAJobAsAPart(t *testing.T) {
	d := newPrivacyDesk(t)
	for id, data := range map[string]string{person: personalData, person + "0": strangersData} {
		_, names, err := d.record(plainJob, "", occurrence.RecordOptions{UniqueKey: id}).Parse()
		require.NoError(t, err)
		require.NoError(t, d.handle(t.Context(), "render", names[0]+"/page-1", data, plainJob, nil))
		d.keepLetter(names[0]+"/page-2", data)
	}
	strangers := d.copiesOf(strangersData)
	require.False(t, d.erase(d.plan(quickSearch)).IsComplete)
	d.requireErased(fullScan)
	assert.Equal(t, strangers, d.copiesOf(strangersData))
}

func TestNamedCauseDoesNotSayWhoseTenantAMessageIs(t *testing.T) {
	q := ops.ErasureQuery{ID: person, Scan: true, Tenant: tenant(0).Namespace}
	for _, cause := range []countersign.Subject{person, "person/" + person, "job/" + person} {
		for n := range 2 {
			d := newPrivacyDesk(t)
			d.record(plainJob, "", occurrence.RecordOptions{Scope: tenant(0)})
			_, err := plainJob.Record(countersign.WithCause(t.Context(), cause), d.db, "", &occurrence.RecordOptions{Scope: tenant(n)})
			require.NoError(t, err)
			d.sendFor(cause, relay.Message{Payload: []byte(strangersData)})
			d.publish()
			outcome := d.erase(d.plan(q))
			assert.Equal(t, 1-n, outcome.Erased, "only the job of the tenant")
			assert.Len(t, listedIn(outcome.Remains), 1, cause)
			assert.Equal(t, 1, d.copiesOf(strangersData), cause)
		}
	}
}

func TestRequestForTwoTenantsStaysListedUntilItIsDecided(t *testing.T) {
	q := ops.ErasureQuery{ID: person, Scan: true, Tenant: tenant(0).Namespace}
	request := strconv.Quote(person) + " key"
	for action, data := range map[ops.Action]string{ops.Erase: personalData, ops.Keep: strangersData} {
		d := newPrivacyDesk(t)
		require.NoError(t, d.handle(t.Context(), "POST", request, data, plainJob, &occurrence.RecordOptions{Scope: tenant(0)}))
		cause := countersign.NewSubject(countersign.MessageSubject, "POST", request)
		_, err := plainJob.Record(countersign.WithCause(t.Context(), cause), d.db, "", &occurrence.RecordOptions{Scope: tenant(1)})
		require.NoError(t, err)
		for range 2 {
			require.False(t, d.erase(d.plan(q)).IsComplete)
		}
		d.decideAll(action, q, 1)
		d.requireErased(q)
	}
}

func TestTenantIsKnownByItsOutboxMessages(t *testing.T) {
	d := newPrivacyDesk(t)
	d.sendFor(person, relay.Message{Tenant: "eu", Payload: []byte(personalData)})
	d.sendFor(person+"0", relay.Message{Tenant: "eu", Payload: []byte(strangersData)})
	d.publishKeys(2)
	for range 2 {
		d.requireErased(ops.ErasureQuery{ID: person, Scan: true, Tenant: "eu"})
	}
	_, err := ops.PlanErasure(t.Context(), d.db, ops.ErasureQuery{ID: person, Scan: true, Tenant: "ue"})
	require.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestIDOfAnotherOwnersEffectOnlyListsIt(t *testing.T) {
	d := newPrivacyDesk(t)
	d.commit("message/batch/1", "newsletter", 0, "", durable.Intent{ID: person}, durable.Intent{ID: "7"})
	d.publish()
	published := countersign.WithCause(t.Context(), "effect/newsletter/7")
	_, err := plainJob.Record(published, d.db, strangersData, nil)
	require.NoError(t, err)

	outcome := d.erase(d.plan(fullScan))
	assert.Zero(t, outcome.Erased)
	assert.Equal(t, []countersign.Subject{"effect/newsletter/" + person}, listedIn(outcome.Remains))
	d.decideAll(ops.Erase, fullScan, 1)
	d.requireErased(fullScan)

	assert.Empty(t, d.plan(ops.ErasureQuery{ID: "7", Scan: true}).Records)
}

func TestKeptOwnerIsListedAgainAfterACommit(t *testing.T) {
	d := newPrivacyDesk(t)
	q := ops.ErasureQuery{ID: person, Scan: true, Tenant: tenant(0).Namespace}
	d.record(plainJob, "", occurrence.RecordOptions{Scope: tenant(0)})
	d.commit("", person, 0, strangersData)
	d.decideAll(ops.Keep, q, 1)
	d.requireErased(q)
	d.commit("", person, 1, personalData)
	assert.Len(t, listedIn(d.plan(q)), 1)
}

func TestTimerOfAnotherOwnerSaysWhatHelps(t *testing.T) {
	d := newPrivacyDesk(t)
	d.commit(person, "stock", 0, "", durable.Intent{ID: "expire", NotBefore: time.Now().AddDate(1, 0, 0)})
	remains := d.erase(d.plan(fullScan)).Remains.Records
	require.Len(t, remains, 1)
	assert.Contains(t, remains[0].Obstacle, "let its owner cancel it")
}

func TestEncodedIDListsADeadLetter(t *testing.T) {
	for body, isListed := range map[string]bool{
		`{"text":"Dear\nann@example.com"}`:     true,
		`{"to":"\u003cann@example.com\u003e"}`: true,
		`{"to":"ann\u0040example.com"}`:        true,
		`to=ann%40example.com&lang=de`:         true,
		"\x0a\x0fann@example.com\x32\x01x":     true,
		"\x1eann@example.com\x42":              true,
		`{"to":"\njoann@example.com"}`:         false,
		`{"to":"\\nann@example.com"}`:          false,
		`to=ann%40example.community`:           false,
		"\x0a\x11joann@example.com":            false,
	} {
		d := newPrivacyDesk(t)
		d.keepLetter("msg-1", body)
		assert.Equal(t, isListed, len(listedIn(d.plan(ops.ErasureQuery{ID: "ann@example.com", Scan: true}))) == 1, "%q", body)
	}
}

func TestListedDeliverySaysThatItHasSomebodyElsesLetter(t *testing.T) {
	d := newPrivacyDesk(t)
	d.keepLetter("order-1", mailTo(person, personalData))
	assert.NotContains(t, d.plan(fullScan).LeftAlone[0].Why, "somebody else's")
	d.keepLetter("order-1", mailTo(person+"0", strangersData))
	assert.Contains(t, d.plan(fullScan).LeftAlone[0].Why, "somebody else's")
}

func TestStoryShowsTheBodyOfAResponseSoThatAnOperatorCanDecide(t *testing.T) {
	d := newPrivacyDesk(t)
	response, err := json.Marshal(map[string]any{"run": "1", "status": 200, "body": []byte(personalData)})
	require.NoError(t, err)
	require.NoError(t, store.Atomically(t.Context(), d.db, func(ctx context.Context, tx store.Backend) error {
		return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "POST /orders", ID: "1"}, Answer: response})
	}))
	for _, withPayloads := range []bool{true, false} {
		story, err := ops.Show(t.Context(), d.db, countersign.NewSubject(countersign.MessageSubject, "POST /orders", "1"), ops.ShowOptions{Payloads: withPayloads})
		require.NoError(t, err)
		assert.Equal(t, withPayloads, slices.ContainsFunc(story.Entries, func(e ops.Entry) bool { return string(e.Payload) == personalData }))
	}
}
