package command

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
)

// On a terminal, tables shorten the ids of jobs, also in the subjects of their calls. Commands accept those.

// shortDigits are few enough to fit, and so many that two jobs among millions rarely share them. A command then refuses the id.
const shortDigits = 10

var (
	wholeJob = regexp.MustCompile(`^job/[0-9a-f]{64}$`)

	// The key of a call, and that of a job at a gate, has the job's id behind a colon. The ellipsis is never a part of a key, because
	// subjects escape it.
	wholeCall = regexp.MustCompile(`^(delivery/[^:]*:)([0-9a-f]{64})(%2F.*)?$`)
	shortCall = regexp.MustCompile(`^(delivery/[^:]*:)([0-9a-f]{4,63})…(%2F.*)?$`)
)

// shortenJob returns other text than a job's subject as it is.
func shortenJob(text string) string {
	if wholeJob.MatchString(text) {
		return text[:len("job/")+shortDigits]
	}
	return text
}

// subjectCell returns the subject of an item for a table. Only the ledger can complete a short call, so that needs a record there.
func (c *call) subjectCell(i ops.Item) string {
	ledgerStates := []ack.State{
		ack.Received, ack.Reserved, ack.PendingEffect, ack.EffectIndeterminate, ack.EffectConfirmed, ack.AcknowledgmentPending, ack.Acknowledged, ack.TerminalFailure,
	}
	parts := wholeCall.FindStringSubmatch(string(i.Subject))
	if c.width == 0 || parts == nil || !slices.Contains(ledgerStates, ack.State(i.State)) {
		return string(i.Subject)
	}
	return parts[1] + parts[2][:shortDigits] + "…" + parts[3]
}

// completeCall undoes [call.subjectCell]. It returns other subjects as they are.
func (c *call) completeCall(ctx context.Context, s countersign.Subject) (countersign.Subject, error) {
	parts := shortCall.FindStringSubmatch(string(s))
	if parts == nil {
		return s, nil
	}
	_, names, err := countersign.Subject(parts[1] + parts[2]).Parse()
	if err != nil {
		return "", err
	}
	prefix := names[0]
	page, err := c.db.ListEvidence(ctx, ack.ListEvidence{After: prefix, Limit: ack.MaxPageLimit})
	if err != nil {
		return "", err
	}
	var wholes []countersign.Subject
	for _, r := range page.Records {
		other := wholeCall.FindStringSubmatch(string(countersign.NewSubject(countersign.DeliverySubject, r.Key)))
		if other != nil && strings.HasPrefix(r.Key, prefix) {
			wholes = append(wholes, countersign.Subject(other[1]+other[2]+parts[3]))
		}
	}
	switch wholes = slices.Compact(wholes); len(wholes) {
	case 0:
		return "", &ops.UnknownSubjectError{Subject: s}
	case 1:
		return wholes[0], nil
	}
	return "", fmt.Errorf("%s is ambiguous: the ids of several jobs begin with it. With -json, list prints whole record names", s)
}
