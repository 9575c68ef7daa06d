package ack_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func failsWith(text string) func(context.Context) error {
	return func(context.Context) error { return fmt.Errorf("save: %w", errors.New(text)) }
}

func (s *replayShop) errorTextOf(key string) string {
	s.Helper()
	letters, err := ops.ReadDeadLetters(s.Context(), s.db, subjectOfLetter(key))
	require.NoError(s, err)
	require.Len(s, letters, 1)
	return letters[0].ErrorText
}

func TestLetterKeepsTheTextOfItsLatestError(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.options.StoreErrorText = true
		s.deliver(failsWith("no such table"), message("a", ""))
		assert.Contains(s, s.errorTextOf("a"), "save: no such table")
		assert.NotContains(s, fmt.Sprint(s.item("a")), "no such table", "only those who may see payloads get the text")

		s.start(idleSource(), failsWith("no such column"))
		s.mark("a")
		assert.Contains(s, s.errorTextOf("a"), "save: no such column")
	})
}

func TestLetterWithoutATextNamesTheOption(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.deliver(failsWith("no such table"), message("a", ""))
		assert.Empty(s, s.errorTextOf("a"))
		assert.Contains(s, s.item("a").Note, "StoreErrorText")
	})
}
