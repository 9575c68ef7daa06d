// Package consumers tests the recipes for headers in docs/guides/brokers.md with other people's consumers: the
// CloudEvents SDK, and Celery. It is a module of its own, so that no module that users import depends on those
// consumers. Its go.mod also replaces observe/otel, which the tests of the newest release import here.
package consumers
