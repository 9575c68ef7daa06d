//go:build unix && releases

package upgrade

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An idleSource has no messages, and decodes letters.
type idleSource struct{}

func (idleSource) Confirms() bool { return true }

func (idleSource) Receive(ctx context.Context) (ack.Delivery, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func (idleSource) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return ack.Message{Subject: e.Subject, Headers: e.Headers, Payload: e.Body}, nil
}

// replayLettersOfTheRelease marks letters that the release has stored, while the release consumes, prunes and erases.
func (p pair) replayLettersOfTheRelease() {
	subjectOf := func(id string) countersign.Subject {
		return countersign.NewSubject(countersign.DeliverySubject, peer.LetterHandler+":"+id)
	}
	listed := func(f ops.Filter) (subjects []countersign.Subject) {
		f.Kind = countersign.DeliverySubject
		f.Name = peer.LetterHandler
		page, err := ops.List(p.Context(), p.db, f)
		require.NoError(p, err)
		for _, i := range page.Items {
			subjects = append(subjects, i.Subject)
		}
		return subjects
	}
	p.do(p.older, peer.Exhaust, "replayed", "erased")
	for _, id := range []string{"replayed", "erased"} {
		_, err := ops.Do(p.Context(), p.db, ops.Decision{Action: ops.Replay, Subject: subjectOf(id), Operator: "ann", Reason: "fixed"})
		require.NoError(p, err)
	}
	p.do(p.older, peer.Exhaust, "expired")
	p.do(p.older, peer.EraseLetter, "erased")
	p.do(p.older, peer.PruneLetters)
	for _, f := range []ops.Filter{{}, {State: "dead_letter"}, {State: "replaying"}} {
		assert.Equal(p, []countersign.Subject{subjectOf("replayed")}, listed(f), f.State)
	}

	ctx, stop := context.WithTimeout(p.Context(), processes.Patience)
	defer stop()
	var got ack.Message
	require.ErrorIs(p, peer.Worker{DB: p.db}.Consume(ctx, idleSource{}, func(m ack.Message) error {
		got = m
		stop()
		return nil
	}), context.Canceled)
	assert.WithinDuration(p, time.Now(), got.PublishedAt, time.Hour)
	got.PublishedAt = time.Time{}
	assert.Equal(p, peer.Letter("replayed"), got)
	assert.Empty(p, listed(ops.Filter{}))
	marks, _, err := lettersOf(p.db).ListMarks(p.Context(), deadletter.Page{Limit: 10})
	require.NoError(p, err)
	assert.Empty(p, marks)
}
