# cargo xtask dist && docker build -t localhost/duramen:0.2.0 target/dist
FROM scratch
COPY duramen LICENSES /
COPY ca-certificates.crt /etc/ssl/certs/
# A new volume gets the owner of this directory.
COPY --chown=65532:65532 empty /data
USER 65532:65532
ENV DURAMEN_DIR=/data PATH=/
VOLUME /data
# gRPC, HTTP, other nodes, Kafka.
EXPOSE 7650 7651 7652 9092
HEALTHCHECK --interval=5s --start-period=60s CMD ["/duramen", "health"]
ENTRYPOINT ["/duramen"]
CMD ["server"]
