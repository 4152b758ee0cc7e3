# The sample as a container. It is one program without anything around it, so its image has nothing else:
# no shell, no libraries, no user but the one it runs as. Build it first (it is linked statically, see
# .cargo/rustc), and put it here:
#
#   cargo build -p hello --release
#   cp ../../target/release/hello .

FROM scratch AS data
WORKDIR /data

FROM scratch
WORKDIR /app
# A volume that is mounted here belongs to whom this directory belongs to.
COPY --from=data --chown=65534:65534 /data /data
# `build` may be there to tell one image from another.
COPY hello build* ./
USER 65534:65534
EXPOSE 8080
CMD ["./hello"]
