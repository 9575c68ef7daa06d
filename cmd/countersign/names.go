package main

import (
	"time"

	"github.com/countersign/countersign/internal/backend/builtin"
	"github.com/countersign/countersign/internal/operating/connstring"
)

// names implements commandhook.Names for SQLite, Postgres and MongoDB.
type names struct{ patience time.Duration }

func (names) IsDatabase(arg string) bool { return builtin.IsDatabase(arg) }

func (names) HasPassword(text, _ string) bool {
	return builtin.IsServer(text) && (connstring.HasPasswordInURL(text) || connstring.HasPasswordSetting(text))
}

func (names) Normalise(name string) (string, error) { return builtin.Normalise(name) }

func (names) Check(name string) error { return builtin.Check(name) }

func (names) Path(name string) string {
	if connstring.Is(name) {
		return ""
	}
	return builtin.FilePath(name)
}

func (names) Hide(text, name string) string { return builtin.Hide(text, name) }

func (n names) Patience(name string) time.Duration {
	if !builtin.IsServer(name) {
		return 0
	}
	return n.patience
}
