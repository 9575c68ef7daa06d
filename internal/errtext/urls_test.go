package errtext_test

import (
	"errors"
	"fmt"
	"net/url"
	"testing"

	"github.com/countersign/countersign/internal/errtext"
	"github.com/stretchr/testify/assert"
)

func TestURLsOfErrorsKeepOnlySchemeAndHost(t *testing.T) {
	failed := func(op, address string) error { return &url.Error{Op: op, URL: address, Err: errors.New("EOF")} }
	post := failed("Post", "https://ann:secret@bank.example:8443/hooks/secret?key=secret#secret")
	chat := failed("Post", "https://chat/secret")
	const safe = `Post "https://bank.example:8443": EOF`
	for want, err := range map[string]error{
		safe:                              post,
		"wrapped: " + safe:                fmt.Errorf("wrapped: %w", post),
		"as text: " + safe:                errors.New("as text: " + post.Error()),
		safe + "\n" + safe:                errors.Join(post, failed("Post", "https://bank.example:8443/other-secret")),
		`dial "wss://chat": EOF`:          failed("dial", "wss://chat/secret"),
		`parse "": EOF`:                   failed("parse", "::secret"),
		"see https://docs.example/limits": errors.New("see https://docs.example/limits"),
		"POST https://chat gave up: Post \"https://chat\": EOF": fmt.Errorf("POST https://chat/secret gave up: %w", chat),
		"calling https://chat: Post \"https://chat\": EOF":      errors.New("calling https://chat/secret: " + chat.Error()),
		"see https://chat/secrets: Post \"https://chat\": EOF":  fmt.Errorf("see https://chat/secrets: %w", chat),
		`as "Post \"https://chat\": EOF"`:                       fmt.Errorf("as %q", chat.Error()),
		safe + "\ndial \"wss://chat\": EOF":                     errors.Join(post, failed("dial", "wss://chat/secret")),
		`Get "https://a": Propfind "https://b": EOF`: &url.Error{
			Op: "Get", URL: "https://a/secret", Err: failed("Propfind", "https://b/secret"),
		},
		`calling https://chat): Post "https://chat": EOF`: fmt.Errorf("calling https://chat/(secret): %w", failed("Post", "https://chat/(secret)")),
		"<nil>": (*url.Error)(nil),
	} {
		assert.Equal(t, want, errtext.WithoutURLSecrets(err))
	}
}
