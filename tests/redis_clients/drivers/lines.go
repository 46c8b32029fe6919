// The request loop of the Go drivers; libraries.py describes the protocol. Build it with one driver, which provides `connect` and `run`.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
)

// The argument of "connect".
type target struct {
	Host, Mode, User, Password, CA string
	Ports                          []int
	Protocol, DB                   int
}

func (to target) addresses() (addresses []string) {
	for _, port := range to.Ports {
		addresses = append(addresses, fmt.Sprintf("%s:%d", to.Host, port))
	}
	return addresses
}

// Returns nil if TLS is off.
func (to target) tlsConfig() (*tls.Config, error) {
	if to.CA == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(to.CA)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	return &tls.Config{RootCAs: roots}, err
}

func answer(line []any) (any, error) {
	if line[0] != "connect" {
		return run(line[0].(string), line[1:])
	}
	var to target
	text, _ := json.Marshal(line[1])
	if err := json.Unmarshal(text, &to); err != nil {
		return nil, err
	}
	config, err := to.tlsConfig()
	if err != nil {
		return nil, err
	}
	return nil, connect(to, config)
}

func main() {
	lines, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var line []any
		if lines.Decode(&line) != nil {
			return
		}
		if result, err := answer(line); err != nil {
			answers.Encode(map[string]any{"error": err.Error()})
		} else {
			answers.Encode(map[string]any{"result": result})
		}
	}
}
