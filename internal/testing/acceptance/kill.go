package acceptance

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// placeVariable has the [Place] of a child process, as JSON.
const placeVariable = "COUNTERSIGN_TEST_ACCEPTANCE"

// The child dies in the handler of one message. Its other senders are anywhere in theirs, also in a commit.
const (
	messages     = 10
	fatalMessage = 6
	senders      = 3
	lastWords    = "acceptance: the process kills itself"
)

func killedID(n int64) string { return fmt.Sprint("killed-", n) }

func placeOfParent(t *testing.T) (at Place, isChild bool) {
	text, isChild := os.LookupEnv(placeVariable)
	if isChild {
		require.NoError(t, json.Unmarshal([]byte(text), &at))
	}
	return at, isChild
}

func (s suite) kill(t *testing.T) {
	place, err := json.Marshal(s.at)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0], "-test.run=^"+strings.ReplaceAll(regexp.QuoteMeta(s.test), "/", "$/^")+"$")
	child.Env = append(os.Environ(), placeVariable+"="+string(place))
	output, err := child.CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(output), lastWords)
	assert.Zero(t, s.rows(t, killedID(fatalMessage)))

	answers := map[string]int{}
	for n := range int64(messages) {
		id := killedID(n)
		answer := s.deliverUntilAnswered(t, id, placing(id, "parent"))
		answers[answer]++
		s.checkHandled(t, id, answer)
	}
	assert.Greater(t, answers["child"], fatalMessage-senders, "answers that have survived")
}

func (s suite) deliverUntilKilled(t *testing.T) {
	self, err := os.FindProcess(os.Getpid())
	require.NoError(t, err)
	var taken atomic.Int64
	var wg sync.WaitGroup
	for range senders {
		wg.Go(func() {
			for n := taken.Add(1) - 1; n < messages; n = taken.Add(1) - 1 {
				s.deliverUntilAnswered(t, killedID(n), func(ctx context.Context, tx Tx) (string, error) {
					err := tx.Insert(ctx, killedID(n))
					if err == nil && n == fatalMessage {
						fmt.Println(lastWords)
						assert.NoError(t, self.Kill())
						<-ctx.Done()
					}
					return "child", err
				})
			}
		})
	}
	wg.Wait()
}
