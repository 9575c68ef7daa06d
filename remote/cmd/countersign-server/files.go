package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

const watchInterval = time.Second

// A fileSet is files that are used together, and again when they change. Their contents are compared, and not their times, so it does
// not matter whether a tool overwrites them, renames them or moves a symbolic link.
type fileSet struct {
	subject string
	paths   []string
	flags   []string                      // that name the paths
	use     func(contents [][]byte) error // changes nothing if it fails

	inUse   [][]byte
	failure string // the last one that was logged
}

// load reads the files, and uses them if they have changed.
func (s *fileSet) load() (hasChanged bool, err error) {
	var contents [][]byte
	for i, path := range s.paths {
		content, err := os.ReadFile(path)
		if failure, ok := errors.AsType[*fs.PathError](err); ok && s.inUse == nil && !exists(path) { // path may be the secret itself
			return false, fmt.Errorf("the %s: %s must name a file, and not have its content: %w", s.subject, s.flags[i], failure.Err)
		}
		if err != nil {
			return false, fmt.Errorf("the %s: %w", s.subject, err)
		}
		contents = append(contents, content)
	}
	if slices.EqualFunc(contents, s.inUse, bytes.Equal) {
		return false, nil
	}
	if err := s.use(contents); err != nil {
		return false, fmt.Errorf("the %s in %s: %w", s.subject, strings.Join(s.paths, " and "), err)
	}
	s.inUse = contents
	return true, nil
}

// reload logs each change, and each failure once.
func (s *fileSet) reload(ctx context.Context, log *slog.Logger) {
	if slices.ContainsFunc(s.paths, isPipe) {
		return
	}
	hasChanged, err := s.load()
	switch {
	case err != nil && err.Error() != s.failure:
		s.failure = err.Error()
		log.ErrorContext(ctx, "server: the "+s.subject+" can't be read again, so nothing has changed", "error", err)
	case err == nil && (hasChanged || s.failure != ""):
		s.failure = ""
		log.InfoContext(ctx, "server: has read the "+s.subject+" again")
	}
}

// isPipe reports whether a path can be read only once, as that of <(command) in a shell.
func isPipe(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular() && !info.IsDir()
}

// watchFiles reloads the files after each watchInterval and each SIGHUP, until ctx ends.
func watchFiles(ctx context.Context, sets []*fileSet, hangUps <-chan os.Signal, log *slog.Logger) {
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case <-hangUps:
		}
		for _, set := range sets {
			set.reload(ctx, log)
		}
	}
}

// A certificate is the server's present one.
type certificate struct {
	current atomic.Pointer[tls.Certificate]
}

// useFiles takes a certificate and its key. It refuses them if they don't match, as in the middle of a renewal.
func (c *certificate) useFiles(contents [][]byte) error {
	pair, err := tls.X509KeyPair(contents[0], contents[1])
	if err != nil {
		return err
	}
	c.current.Store(&pair)
	return nil
}

func (c *certificate) tlsConfig() *tls.Config {
	return &tls.Config{
		MinVersion:     tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.current.Load(), nil },
	}
}
