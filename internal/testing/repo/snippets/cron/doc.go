// Package cron runs the set-up of docs/guides/serverless.md. It is apart from the other snippets because its tests
// start its main as a process. internal/testing/suites/stack/function has those for Lambda.
package cron
