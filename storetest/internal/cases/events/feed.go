package events

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// canTestFeed reports whether the backend must have the feed of owners. One without projections may refuse to read it,
// and the summary then says so.
func canTestFeed(s *session.Session) bool {
	s.Helper()
	_, err := s.Store.ReadEvents(s.Context(), eventlog.ReadEvents{Sequence: projection.Feed()})
	if s.Met[suite.NeedProjections] || !errors.Is(err, errors.ErrUnsupported) {
		return true
	}
	s.DB.Harness.Omit(s, suite.NeedFeed)
	return false
}

// checkRefusedFeed checks that the other reads don't show an empty feed where ReadEvents refuses it. Call it after
// an owner has moved.
func checkRefusedFeed(s *session.Session) {
	s.Helper()
	tail, err := s.Store.ReadTail(s.Context(), eventlog.ReadTail{Sequence: projection.Feed()})
	if !errors.Is(err, errors.ErrUnsupported) && !tail.Found {
		s.Fatalf("ReadEvents refuses the feed, so ReadTail must refuse it too, or find the owner that has moved; got %+v, %v", tail, err)
	}
	ctx, cancel := context.WithTimeout(s.Context(), suite.Patience(s))
	defer cancel()
	err = s.Store.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: projection.Feed()})
	if err != nil && !errors.Is(err, countersign.ErrRefused) {
		s.Fatalf("ReadEvents refuses the feed, so AwaitEvents must refuse it too, or find the owner that has moved; got %v", err)
	}
}
