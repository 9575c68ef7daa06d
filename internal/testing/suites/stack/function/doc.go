// Package function tests the Lambda functions of docs/guides/serverless.md. Its processes run Lambda's real Go runtime
// against a fake of its API, and are stopped between their invocations.
package function
