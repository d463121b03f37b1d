package api

import (
	"context"
	"net/http"
	"time"
)

// Secret describes a value that tasks can send in HTTP requests. The API never returns the value.
type Secret struct {
	Meta
	Row
	Name  string    `json:"name"`
	At    time.Time `json:"at"`    // when the value was set
	Tasks []string  `json:"tasks"` // the tasks that use it
}

// SecretValue is the body of PUT /v1/secrets/{name}.
type SecretValue struct {
	Value string `json:"value"`
}

// Secrets lists the secrets that tasks may send, sorted by name.
func (c *Client) Secrets(ctx context.Context, opts ...Option) (List[Secret], error) {
	return c.get[List[Secret]](ctx, "/v1/secrets", opts)
}

// PutSecret gives a secret its value: one line of at most fsm.MaxSecretBytes.
func (c *Client) PutSecret(ctx context.Context, name, value string, opts ...Option) (Secret, error) {
	return c.exchange[Secret](ctx, http.MethodPut, "/v1/secrets/"+segment(name), SecretValue{value}, opts)
}

// RemoveSecret deletes a secret. It fails if a task still uses the secret.
func (c *Client) RemoveSecret(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/secrets/"+segment(name), nil, opts)
	return err
}
