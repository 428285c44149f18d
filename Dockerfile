# The CLI and CA certificates, and nothing else. Run `ci/release.sh` first.
FROM alpine:3 AS certificates

FROM scratch
COPY --from=certificates /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY target/dist/lockattr /usr/local
USER 65534:65534
ENTRYPOINT ["/usr/local/bin/lockattr"]
