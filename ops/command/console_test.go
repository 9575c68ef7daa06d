package command_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops/command"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withoutAuditLog fails as a driver that has lost its connection.
type withoutAuditLog struct{ *handle }

func (withoutAuditLog) ListActs(context.Context, audit.ListActs) (audit.Page, error) {
	return audit.Page{}, errors.New("lost the connection to " + shopDSN)
}

// browse runs the console, reads one page, and ends the console. It returns the page and the log.
func (s *server) browse(query string, flags ...string) (page, log string) {
	s.Helper()
	ctx, interrupt := context.WithCancel(s.Context())
	defer interrupt()
	printed, out := io.Pipe()
	var errs strings.Builder
	ended := make(chan int, 1)
	go func() {
		defer out.Close()
		ended <- command.Run(ctx, s.program, append([]string{"console", "-operator", "ann"}, flags...), nil, out, &errs)
	}()
	link, err := bufio.NewReader(printed).ReadString('\n')
	require.NoError(s, err, "the console has not started")
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSpace(link)+query, nil)
	require.NoError(s, err)
	req.Close = true
	response, err := http.DefaultClient.Do(req)
	require.NoError(s, err)
	body, err := io.ReadAll(response.Body)
	require.NoError(s, errors.Join(err, response.Body.Close()))
	interrupt()
	assert.Zero(s, <-ended)
	assert.Zero(s, s.handles)
	assert.NotContains(s, string(body)+errs.String(), "SECRET")
	return string(body), errs.String()
}

func TestConsoleWorksOnAnotherBackend(t *testing.T) {
	s := newServer(t)
	page, _ := s.browse("?page=story&subject=" + s.quarantine("order-1"))
	assert.Contains(t, page, "no such user")
	assert.Contains(t, page, "Its name for the command shopctl")
	assert.Equal(t, command.Write, s.requests[0].Access)

	s.wrap = func(h *handle) command.Backend { return withoutAuditLog{h} }
	_, log := s.browse("?page=audit", "-read-only")
	assert.Contains(t, log, "lost the connection to DATABASE")
	assert.Equal(t, command.Read, s.requests[1].Access)
}

func TestConsoleGrantsTheFurtherRightsOnlyWithTheirFlags(t *testing.T) {
	s := newServer(t)
	s.quarantine("order-1")
	for flag, want := range map[string][2]bool{"-payload": {false, false}, "-allow-erase": {true, false}, "-allow-limits": {false, true}} {
		page, _ := s.browse("?page=erase&id=order-1", flag)
		assert.Equal(t, want, [2]bool{strings.Contains(page, "1 record will be erased"), strings.Contains(page, "may change limits")}, flag)
	}
	for _, flag := range []string{"-allow-erase", "-allow-limits"} {
		assert.Contains(t, s.run(2, "console -read-only "+flag), "can't be combined")
	}
}
