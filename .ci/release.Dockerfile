# .ci/release appends these stages to the Dockerfile. They are kept apart because the legacy builder runs even the stages that it does not
# need.

# This stage continues the build, so it sees the very crates and Debian packages that went into the image.
FROM build AS third-party
RUN apt-get install --yes --no-install-recommends python3 xz-utils \
 && . /etc/os-release && rm -f /etc/apt/sources.list.d/* \
 && printf 'deb-src http://deb.debian.org/%s %s main\n' debian $VERSION_CODENAME debian $VERSION_CODENAME-updates \
      debian-security $VERSION_CODENAME-security > /etc/apt/sources.list \
 && apt-get update
COPY .ci/third_party.py .ci/
ARG NAME
RUN triple=$(cat /cpu)-unknown-linux-gnu files=/files/$NAME \
 && mkdir -p $files $files-third-party-sources \
 && cp image/usr/local/bin/steadfast $files/ \
 && python3 .ci/third_party.py $triple $files.cdx.json $files/THIRD-PARTY-LICENSES \
 && python3 .ci/third_party.py $triple $files-image.cdx.json THIRD-PARTY-LICENSES --image --sources $files-third-party-sources \
 && xz THIRD-PARTY-LICENSES

FROM scratch AS release-files
COPY --from=third-party /files /

FROM image AS release-image
COPY --from=third-party /src/THIRD-PARTY-LICENSES.xz /
