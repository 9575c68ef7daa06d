package natsjetstream

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/countersign/countersign/ack"
	"github.com/nats-io/nats.go/jetstream"
)

// A stream with interest retention confirms a message that no consumer wants, and discards it. The confirmation looks
// like any other, and reading a dead letter back can't tell a discarded one from one that a quick consumer has taken.
// So the source compares the filters of the stream's consumers with its subject for dead letters.

var errLetterDiscarded = ack.Safe(errors.New("natsjetstream: the stream has interest retention, and no consumer wants the subject in SourceOptions.DeadLetter"))

const warnOfUnknownInterest = module + ": the consumers of a stream with interest retention could not be listed, so dead letters are lost " +
	"unless a consumer wants their subject: allow the client to publish to $JS.API.CONSUMER.LIST.<stream>"

// discardsSubject reports whether a stream confirms the messages of a subject without keeping them. It makes a request
// only if the stream has interest retention and takes that subject.
func discardsSubject(ctx context.Context, stream jetstream.Stream, subject string) (bool, error) {
	takesSubject := func(filter string) bool { return matchesFilter(subject, filter) }
	config := stream.CachedInfo().Config
	if config.Retention != jetstream.InterestPolicy || !slices.ContainsFunc(config.Subjects, takesSubject) {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, fetchWait)
	defer cancel()
	consumers := stream.ListConsumers(ctx)
	isWanted := false
	for consumer := range consumers.Info() { // the client's goroutine ends only if the list is read to its end
		if slices.ContainsFunc(filtersOf(consumer.Config), takesSubject) {
			isWanted = true
		}
	}
	if isWanted {
		return false, nil
	}
	if err := consumers.Err(); err != nil {
		return false, err
	}
	return true, nil
}

// filtersOf returns the subjects that a consumer wants. A consumer without a filter wants all.
func filtersOf(c jetstream.ConsumerConfig) []string {
	if len(c.FilterSubjects) > 0 {
		return c.FilterSubjects
	}
	return []string{cmp.Or(c.FilterSubject, ">")}
}

// matchesFilter reports whether a filter takes a subject. The wildcard "*" is one token, and ">" is one or more.
func matchesFilter(subject, filter string) bool {
	tokens := strings.Split(subject, ".")
	wanted := strings.Split(filter, ".")
	for i, want := range wanted {
		switch {
		case i == len(tokens):
			return false
		case want == ">":
			return true
		case want != "*" && want != tokens[i]:
			return false
		}
	}
	return len(tokens) == len(wanted)
}
